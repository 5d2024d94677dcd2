"""Simulated disk. It implements `coord.storage.files`, and a crash loses as much as that contract allows.

A `DiskImage` is the hardware: it survives process crashes and power failures. Each inode has its durable bytes and the
writes since its last sync. A power failure keeps any subset of the sectors of these writes, and may keep parts of a
sector. Names are separate from inodes, as in a real file system: `create`, `rename` and `remove` are durable only after
`sync_directory`. A subdirectory is a `DiskImage` of its own that loses power together with its parent.

`VirtualFiles` is one process's view of a disk. The process sees the effect of its calls at once, but the calls reach
the `DiskImage` only with `settle`, which the simulator calls at the time when the disk would answer. A crash before
that happens *between* two calls: the later ones are never executed. A killed process loses only these calls, because
the kernel keeps the page cache. A power failure also loses all data that was not synced.
"""

import errno
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from random import Random
from typing import Any, TypeAlias

from coord.raft.log import COMMITTED
from coord.storage.errors import DirectoryInUse
from coord.storage.files import LOCK_NAME
from coord.storage.records import BATCH_HEAD, MAGIC, LogRecord, RecordKind, decode_records

SECTOR = 512


class PowerLost(BaseException):
    """The machine loses power in the middle of a disk call. Not an `Exception`, so that no handler in the server
    catches it."""


@dataclass(slots=True, eq=False)
class Inode:
    cached: bytearray
    """Bytes that a read returns while the machine runs."""

    safe: bytearray = field(default_factory=bytearray)
    """Durable bytes. Shorter than `cached` if the file has grown since the last sync; empty before the first sync."""

    unsafe: list[tuple[int, bytes]] = field(default_factory=list)
    """Writes since the last sync, as (offset, bytes)."""


class DiskImage:
    """Simulated hardware that stores one directory of one server."""

    __slots__ = ("_kept", "_name_changes", "_subdirectories", "id", "is_locked", "names", "rng")

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.id = 1
        """Id of its files. A copy has another one."""
        self.names: dict[str, Inode] = {}
        """Directory entries as the running machine sees them."""

        self._kept: dict[str, Inode] = {}
        """Durable directory entries."""

        self._name_changes: list[tuple[str, str, str, Inode]] = []
        self._subdirectories: dict[str, DiskImage] = {}
        self.is_locked = False

    def subdirectory(self, name: str) -> "DiskImage":
        """Return a subdirectory. One that was never created is empty."""
        return self._subdirectories.setdefault(name, DiskImage(self.rng))

    # File system operations.

    def create(self, name: str, size: int) -> None:
        self._change("create", name, name, Inode(bytearray(size)))

    def write(self, name: str, offset: int, data: bytes) -> None:
        inode = self.names[name]
        inode.cached[offset : offset + len(data)] = data
        inode.unsafe.append((offset, data))

    def grow(self, name: str, size: int) -> None:
        cached = self.names[name].cached
        cached.extend(bytes(size - len(cached)))

    def sync(self, name: str) -> None:
        inode = self.names[name]
        inode.safe.extend(bytes(len(inode.cached) - len(inode.safe)))
        for offset, data in inode.unsafe:
            inode.safe[offset : offset + len(data)] = data
        inode.unsafe.clear()

    def fail_sync(self, name: str) -> None:
        """Simulate a failed sync: the kernel marks the pages as clean, and never writes them (as Linux does,
        "fsyncgate")."""
        self.names[name].unsafe.clear()

    def rename(self, old: str, new: str) -> None:
        self._change("rename", old, new, self.names[old])

    def remove(self, name: str) -> None:
        self._change("remove", name, name, self.names[name])

    def sync_directory(self) -> None:
        self._kept = dict(self.names)
        self._name_changes.clear()

    def _change(self, what: str, old: str, new: str, inode: Inode) -> None:
        change = (what, old, new, inode)
        self._name_changes.append(change)
        _apply(self.names, change)

    # Power failure.

    def lose_power(self) -> None:
        """Keep the durable data, and a random part of all other changes."""
        rng = self.rng
        survival = rng.choice((0.0, 0.5, 0.5, 0.9, 1.0))
        kept = self._kept
        for change in self._name_changes:
            if rng.random() < survival:
                _apply(kept, change)
        self._name_changes.clear()
        for inode in kept.values():
            self._lose_writes(inode, survival)
        self._kept = kept
        self.names = dict(kept)
        for image in self._subdirectories.values():
            image.lose_power()

    def _lose_writes(self, inode: Inode, survival: float) -> None:
        rng = self.rng
        safe = inode.safe
        known, full = len(safe), len(inode.cached)
        if known < full:
            length = full if rng.random() < survival else rng.choice((known, rng.randint(known, full)))
            safe.extend(bytes(length - known))
        for offset, data in inode.unsafe:
            for start, piece in _sectors(offset, data):
                if rng.random() < survival:
                    at, kept = start, piece
                    if rng.random() < 0.5:  # torn sector, mostly cut early, as its end is often padding
                        cut = rng.randint(0, rng.randint(0, len(piece)))
                        at, kept = rng.choice(((start, piece[:cut]), (start + cut, piece[cut:])))
                    kept = kept[: max(0, len(safe) - at)]
                    safe[at : at + len(kept)] = kept
        inode.unsafe.clear()
        inode.cached = bytearray(safe)

    def rot(self, name: str) -> None:
        """Corrupt some bytes of the file."""
        inode = self.names[name]
        for _ in range(self.rng.choice((1, 1, 3, SECTOR))):
            at = self.rng.randrange(len(inode.safe))
            inode.safe[at] = inode.cached[at] = inode.cached[at] ^ self.rng.randint(1, 255)

    def damage_log(self) -> bool:
        """Corrupt the log where recovery can notice it: before the last two batches. Return False if the log is too
        short."""
        batches = [
            (inode, at)
            for name, inode in sorted(self.names.items())
            if name.endswith(".wal")
            for at in range(0, len(inode.safe), SECTOR)
            if inode.safe.startswith(MAGIC, at)
        ]
        if len(batches) < 3:
            return False
        inode, at = self.rng.choice(batches[:-2])
        at += self.rng.randrange(BATCH_HEAD.size)
        inode.safe[at] = inode.cached[at] = inode.cached[at] ^ self.rng.randint(1, 255)
        return True

    def lose_writes(self) -> bool:
        """Replace the log's last batches by zeros, up to three that contain only entries, marks and commit indexes.
        Return whether entries are lost."""
        name = max(name for name in self.names if name.endswith(".wal"))
        inode = self.names[name]
        offsets = [at for at in range(0, len(inode.safe), SECTOR) if inode.safe.startswith(MAGIC, at)]
        entries = 0
        for lost, at in enumerate(offsets[:0:-1]):
            length = BATCH_HEAD.unpack_from(inode.safe, at)[3]
            records, _ = decode_records(bytes(inode.safe[at + BATCH_HEAD.size :][:length]))
            if lost == 3 or not all(map(_may_be_lost, records)):
                break
            inode.safe[at:] = inode.cached[at:] = bytes(len(inode.safe) - at)
            entries += sum(record.kind == RecordKind.ENTRY_BATCH for record in records)
        return entries > 0

    def log_records(self) -> Iterator[LogRecord]:
        """Return the records in the log files, as the running machine sees them."""
        for content in (inode.cached for name, inode in self.names.items() if name.endswith(".wal")):
            for at in range(0, len(content), SECTOR):
                if content.startswith(MAGIC, at):
                    start, length = at + BATCH_HEAD.size, BATCH_HEAD.unpack_from(content, at)[3]
                    yield from decode_records(bytes(content[start : start + length]))[0]

    def copy_safe(self) -> "DiskImage":
        """Return a copy with only the durable data, for checkers."""
        copy = DiskImage(self.rng)
        copy._kept = {name: Inode(bytearray(inode.safe), bytearray(inode.safe)) for name, inode in self._kept.items()}
        copy.names = dict(copy._kept)
        copy._subdirectories = {name: image.copy_safe() for name, image in self._subdirectories.items()}
        return copy


def _may_be_lost(record: LogRecord) -> bool:
    """Return whether the leader can repair the silent loss of a record."""
    if record.kind == RecordKind.VALUE:
        return record.data[: record.count] == COMMITTED
    return record.kind in (RecordKind.ENTRY_BATCH, RecordKind.MARK)


def _apply(names: dict[str, Inode], change: tuple[str, str, str, Inode]) -> None:
    what, old, new, inode = change
    if what == "remove":
        names.pop(new, None)
        return
    if what == "rename" and names.get(old) is inode:
        del names[old]
    names[new] = inode


def _sectors(offset: int, data: bytes) -> list[tuple[int, bytes]]:
    """Split a write into pieces that each lie in one sector.

    >>> [(start, len(piece)) for start, piece in _sectors(500, bytes(600))]
    [(500, 12), (512, 512), (1024, 76)]
    """
    cuts = [0, *range(SECTOR - offset % SECTOR, len(data), SECTOR), len(data)]
    return [(offset + start, data[start:end]) for start, end in pairwise(cuts) if start < end]


Call: TypeAlias = tuple[Callable[..., None], tuple[Any, ...]]


@dataclass(slots=True)
class Trouble:
    """Faults of a disk, as the process sees them. They apply to all its directories."""

    calls_until_power_loss: int | None = None
    """Number of further disk calls until the machine loses power; None if it does not."""

    is_full: bool = False
    """Creating or growing a file fails with ENOSPC."""

    fails_next_sync: bool = False


class VirtualFiles:
    """One process's view of a disk. Implements `coord.storage.files.Files`."""

    def __init__(self, image: DiskImage, directory: str, trouble: Trouble | None = None) -> None:
        self.directory = directory
        self.trouble = trouble or Trouble()
        self._image = image
        self._seen: dict[str, bytearray] = {name: bytearray(inode.cached) for name, inode in image.names.items()}
        self._calls: list[Call] = []
        self._subdirectories: dict[str, VirtualFiles] = {}

    # Implementation of `Files`.

    def lock(self) -> int:
        if self._image.is_locked:
            raise DirectoryInUse(self.directory, None)
        self._image.is_locked = True
        if LOCK_NAME not in self._seen:
            self._do(self._image.create, LOCK_NAME, 0)
            self._seen[LOCK_NAME] = bytearray()
        return self._image.id

    def names(self) -> list[str]:
        return sorted(self._seen)

    def size(self, name: str) -> int:
        return len(self._file(name))

    def read(self, name: str, offset: int, length: int) -> bytes:
        return bytes(self._file(name)[offset : offset + length])

    def create(self, name: str, size: int) -> None:
        self._find_room()
        self._do(self._image.create, name, size)
        self._seen[name] = bytearray(size)

    def grow(self, name: str, size: int) -> None:
        file = self._file(name)
        assert size >= len(file), "growing never makes a file shorter"
        self._find_room()
        self._do(self._image.grow, name, size)
        file.extend(bytes(size - len(file)))

    def write(self, name: str, offset: int, data: bytes) -> None:
        file = self._file(name)
        assert offset + len(data) <= len(file), "writing never makes a file longer"
        self._do(self._image.write, name, offset, bytes(data))
        file[offset : offset + len(data)] = data

    def start_sync(self, name: str) -> None:
        self._file(name)

    def sync(self, name: str) -> None:
        self._file(name)
        if self.trouble.fails_next_sync:
            self.trouble.fails_next_sync = False
            self._do(self._image.fail_sync, name)
            raise OSError(errno.EIO, "Input/output error")
        self._do(self._image.sync, name)

    def rename(self, old: str, new: str) -> None:
        self._file(old)
        self._do(self._image.rename, old, new)
        self._seen[new] = self._seen.pop(old)

    def remove(self, name: str) -> None:
        self._file(name)
        self._do(self._image.remove, name)
        del self._seen[name]

    def free_bytes(self) -> int:
        return 0 if self.trouble.is_full else 1 << 40

    def sync_directory(self) -> None:
        self._do(self._image.sync_directory)

    def subdirectory(self, name: str) -> "VirtualFiles":
        files = self._subdirectories.get(name)
        if files is None:
            files = VirtualFiles(self._image.subdirectory(name), f"{self.directory}/{name}", self.trouble)
            files._calls = self._calls  # shared until `separate`: one thread, so one order of calls
            self._subdirectories[name] = files
        return files

    def close(self) -> None:
        self._image.is_locked = False

    # Interface for the simulator.

    def separate(self) -> None:
        """Buffer the calls of each subdirectory separately from now on. A crash then stops each at its own point."""
        self.settle()
        for files in self._subdirectories.values():
            files._calls = []

    def settle(self) -> None:
        """Execute all buffered calls on the disk."""
        for call, arguments in self._calls:
            call(*arguments)
        self._calls.clear()

    def die(self) -> None:
        """End the process at a random point among the buffered calls. The later ones are never executed."""
        for files in self._subdirectories.values():
            if files._calls is not self._calls:
                files.die()
        rng, count = self._image.rng, len(self._calls)
        # In half of the cases, stop just before the last call: that is a sync, so all data that it should make durable
        # is at risk.
        cut = rng.choice((max(0, count - 1), rng.randint(0, count)))
        for call, arguments in self._calls[:cut]:
            call(*arguments)
        self._calls.clear()
        self.close()

    def _file(self, name: str) -> bytearray:
        file = self._seen.get(name)
        if file is None:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", name)
        return file

    def _find_room(self) -> None:
        if self.trouble.is_full:
            raise OSError(errno.ENOSPC, "No space left on device")

    def _do(self, call: Callable[..., None], *arguments: Any) -> None:
        trouble = self.trouble
        if trouble.calls_until_power_loss is not None:
            trouble.calls_until_power_loss -= 1
            if trouble.calls_until_power_loss < 0:
                raise PowerLost
        self._calls.append((call, arguments))
