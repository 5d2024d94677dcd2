"""Select the files of a ZooKeeper server that are needed, and load the tree from them.

As when ZooKeeper starts, loading begins with the newest complete snapshot. Then the logs are applied, beginning with
the last log that starts at or before the snapshot. Zxids have no gaps within an epoch, so a missing file is detected.
From 3.6 on a snapshot also says up to which zxid the logs must reach.

ZooKeeper 3.4 writes its first snapshot only after many transactions. Without a snapshot, loading begins with an empty
tree, but only if the logs begin with the first transaction that a server or an ensemble can have.

A tree that was loaded from a running server can be continued later with the rest of the log. Within one epoch, a
server only appends to its log. In a new epoch it may truncate the log, or replace its state by the leader's snapshot,
so the tree is then loaded again.
"""

import re
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import takewhile
from pathlib import Path
from typing import Final, NamedTuple

from coord.backup.errors import BootstrapError
from coord.backup.zookeeper_import.jute import MalformedFile
from coord.backup.zookeeper_import.log import TransactionLogFile, zxid_at
from coord.backup.zookeeper_import.old_tree import OldTree
from coord.backup.zookeeper_import.snapshot import FuzzyEnd, IncompleteSnapshot, read_snapshot, unpack
from coord.backup.zookeeper_import.transaction import Type
from coord.server.storage.errors import DamagedFile

VERSION_DIRECTORY: Final = "version-2"
"""Directory for all files that ZooKeeper creates in its dataDir and in its dataLogDir."""

EPOCH_BITS: Final = 32

_SNAPSHOT: Final = re.compile(r"snapshot\.([0-9a-f]{1,16})(?:\.(gz|snappy))?")
_LOG: Final = re.compile(r"log\.([0-9a-f]{1,16})")

REMEDY: Final = "use the data of another server of the ensemble, or start this server so that it writes a new snapshot"
"""Advice to the operator for the case that a file is damaged."""


class _Bookmark(NamedTuple):
    """Place of a transaction in the logs."""

    name: str
    offset: int
    zxid: int


@dataclass(slots=True)
class LoadedTree:
    """The loaded tree, and how it was loaded."""

    tree: OldTree
    zxid: int
    """Zxid of the last transaction."""
    snapshot: Path | None
    """None if the tree was loaded from the logs alone."""
    epoch: int | None
    """The server's `ServerFiles.epoch` when the snapshot was read."""
    fuzzy_end: FuzzyEnd | None
    """End of the snapshot, if the snapshot records it."""
    transactions: int = 0
    """Number of transactions after the snapshot."""
    recorded_digest: int | None = None
    """The digest that ZooKeeper recorded for this tree; None if there is no comparable digest."""
    bookmark: _Bookmark | None = None
    """The last transaction that was read from a log, even if the snapshot has it too."""
    log_times: dict[str, int] = field(default_factory=dict)
    """Modification time in nanoseconds that each log had before the latest reading, by name."""
    warnings: list[str] = field(default_factory=list)
    """Warnings for the operator about the files, from the latest reading."""

    def fingerprint(self, digest: int) -> bytes:
        """Return a value that identifies the state, whatever snapshot it was loaded from. `digest` is the result of
        `OldTree.digest`."""
        return repr((self.zxid, digest, sorted(self.tree.sessions.items()))).encode()


class ServerFiles:
    """The files that a ZooKeeper server has at one moment."""

    def __init__(self, data: Path, logs: Path | None) -> None:
        """List the files in the server's dataDir, and in its dataLogDir if it has one. Raises `BootstrapError`."""
        self.directory = _find_version_directory(data)
        self.log_directory = self.directory if logs is None else _find_version_directory(logs)
        self.epoch = _read_number(self.directory / "currentEpoch")
        """Epoch of the last leader whose log the server has adopted; None for a standalone server."""
        self.server_id = None if self.epoch is None else _read_number(self.directory.resolve().parent / "myid")
        """Id of the server in its ensemble; None without the file `myid`. A standalone server of ZooKeeper 3.4 ignores
        that file, and Debian's package fills it with a sentence."""

        names = _list_names(self.directory)
        self._snapshots = sorted(
            [(int(match[1], 16), match[0]) for name in names if (match := _SNAPSHOT.fullmatch(name))], reverse=True
        )
        self._logs = _list_logs(self.log_directory)

        if not self._snapshots and not self._has_first_log():
            raise BootstrapError(
                f"{self.directory} has no snapshot, and no log with the first transaction: name the dataDir from"
                f" zoo.cfg, and a dataLogDir with --log-dir. If the directories are right, {REMEDY}"
            )
        # Any other directory without logs is probably the wrong one, such as a new volume with a mistyped name.
        accepts_snapshot_alone = logs is not None and self.log_directory.resolve() == self.directory.resolve()
        if not self._logs and not accepts_snapshot_alone:
            raise BootstrapError(
                f"{self.log_directory} has no log: name the server's dataLogDir with --log-dir. To migrate only the "
                f"snapshot, give --log-dir {self.directory}"
            )

    @property
    def is_standalone(self) -> bool:
        """Whether the server runs without an ensemble. Such a server has no file `currentEpoch`."""
        return self.epoch is None

    def _has_first_log(self) -> bool:
        """Return whether the logs begin with the first transaction: zxid 1, or in an ensemble the first zxid of epoch
        1.

        The start of a later epoch does not count, because earlier logs may be missing. Epoch 1 counts only with the
        file `currentEpoch`, or an ensemble's dataLogDir would pass for a standalone server.
        """
        first = self._logs[0][0] if self._logs else None
        return first == 1 or (first == (1 << EPOCH_BITS) + 1 and not self.is_standalone)

    def current_log(self) -> Path | None:
        """Return the log that is the newest now, or None if there is no log."""
        logs = _list_logs(self.log_directory)
        return self.log_directory / logs[-1][1] if logs else None

    def read(self, earlier: LoadedTree | None = None) -> LoadedTree:
        """Load the tree. Raises `DamagedFile`, and `BootstrapError` if a file is missing.

        `earlier` is an earlier result for the same server. If possible, it is continued and returned, and only the rest
        of the log is read. The caller must not use it otherwise, not even after an error.
        """
        if earlier is not None and self._catch_up(earlier):
            return earlier

        loaded, unfinished_zxid = self._read_newest_snapshot()
        self._read_logs(loaded)

        # Any snapshot, even an unfinished one, proves that the server got this far.
        required_zxid = max(unfinished_zxid, loaded.fuzzy_end.zxid if loaded.fuzzy_end is not None else 0)
        if loaded.zxid < required_zxid:
            raise BootstrapError(
                f"{self.log_directory}: the logs end with zxid {loaded.zxid:#x}, and a snapshot has data from"
                f" {required_zxid:#x}: logs are missing (does the server have a dataLogDir? Name it with --log-dir)"
            )
        return loaded

    def _catch_up(self, loaded: LoadedTree) -> bool:
        """Apply the transactions that were logged since the tree was read. Return False if the files do not continue
        that tree."""
        if loaded.epoch != self.epoch:
            return False
        with suppress(DamagedFile, MalformedFile, OSError):  # real damage is reported when all files are read again
            if loaded.bookmark is not None and not self._is_unchanged(loaded.bookmark, loaded.log_times):
                return False
            loaded.warnings.clear()
            self._read_logs(loaded)
            return all(loaded.zxid >= zxid for zxid, _ in self._snapshots)
        return False

    def _is_unchanged(self, bookmark: _Bookmark, log_times: dict[str, int]) -> bool:
        """Return whether the logs up to the bookmark are still those that were read. In a copy, the end of a log can
        arrive later than the next log, and at a change of epochs the zxids do not reveal that gap."""
        before = takewhile(lambda name: name != bookmark.name, (name for _, name in self._logs))
        if any(log_times.get(name) != self._read_mtime_ns(name) for name in before):
            return False
        return zxid_at(self.log_directory / bookmark.name, bookmark.offset) == bookmark.zxid

    def _read_mtime_ns(self, log: str) -> int:
        return (self.log_directory / log).stat().st_mtime_ns

    def _read_newest_snapshot(self) -> tuple[LoadedTree, int]:
        """Load the newest complete snapshot, or else an empty tree. Returns the tree, and the highest zxid of a newer,
        incomplete snapshot (0 if there is no such snapshot)."""
        unfinished: list[int] = []
        warnings: list[str] = []
        for zxid, name in self._snapshots:
            try:
                loaded = self._read_snapshot_file(zxid, name)
            except IncompleteSnapshot:
                warnings.append(f"{self.directory / name} was not finished and is skipped, as ZooKeeper does")
                unfinished.append(zxid)
                continue
            except MalformedFile as error:
                raise DamagedFile(str(self.directory), name, error.offset, f"{error.what}: {REMEDY}") from None
            loaded.warnings += warnings
            return loaded, max(unfinished, default=0)
        if not self._has_first_log():
            raise BootstrapError(f"{self.directory}: no snapshot was ever finished; {REMEDY}")
        return LoadedTree(OldTree.empty(), 0, None, self.epoch, None, warnings=warnings), max(unfinished, default=0)

    def _read_snapshot_file(self, zxid: int, name: str) -> LoadedTree:
        path = self.directory / name
        if name.endswith(".snappy"):
            raise BootstrapError(
                f"{path} is compressed with snappy, which coord cannot read: start the server with"
                " -Dzookeeper.snapshot.compression.method=gz, and stop it when it has written a new one"
            )
        try:
            content = unpack(path.read_bytes(), name.endswith(".gz"))
        except MemoryError:
            raise BootstrapError(f"{path} does not fit into memory: raise this process's memory limit") from None
        tree = OldTree()
        fuzzy_end = read_snapshot(content, tree)
        digest = None if fuzzy_end is None else fuzzy_end.digest
        return LoadedTree(tree, zxid, path, self.epoch, fuzzy_end, recorded_digest=digest)

    def _read_logs(self, loaded: LoadedTree) -> None:
        """Apply the transactions after `loaded.zxid`."""
        loaded.log_times = {name: self._read_mtime_ns(name) for _, name in self._logs}
        needed = self._find_needed_logs(loaded)
        if not needed:
            loaded.warnings.append(f"{self.log_directory} has no log: writes after the snapshot are not imported")
        for name, start in needed:
            log = TransactionLogFile.read(self.log_directory / name, start)
            try:
                _apply_log(loaded, name, log)
            except MalformedFile as error:
                what = f"{error.what}: {REMEDY}"
                raise DamagedFile(str(self.log_directory), name, start + error.offset, what) from None
            if log.torn_at is not None:
                loaded.warnings.append(
                    f"{self.log_directory / name}: the last transaction, at offset {log.torn_at}, was not finished and"
                    " is left out, as ZooKeeper does; it was never acknowledged to a client"
                )

    def _find_needed_logs(self, loaded: LoadedTree) -> list[tuple[str, int]]:
        """Return the names of the logs that may have transactions after `loaded.zxid`, each with the offset at which to
        begin."""
        first = max([zxid for zxid, _ in self._logs if zxid <= loaded.zxid], default=0)
        starts = {} if loaded.bookmark is None else {loaded.bookmark.name: loaded.bookmark.offset}
        return [(name, starts.get(name, 0)) for zxid, name in self._logs if zxid >= first]


def _apply_log(loaded: LoadedTree, name: str, log: TransactionLogFile) -> None:
    """Apply the transactions of one log that come after `loaded.zxid`. Raises `MalformedFile`."""
    snapshot_end = loaded.fuzzy_end.zxid if loaded.fuzzy_end is not None else 0
    for offset, transaction in log.transactions():
        zxid = transaction.zxid
        loaded.bookmark = _Bookmark(name, offset, zxid)
        if zxid <= loaded.zxid:
            continue
        if not _follows(zxid, loaded.zxid):
            what = f"zxid {zxid:#x} after {loaded.zxid:#x}: the transactions between them are missing"
            raise MalformedFile(offset - log.start, what)

        digest = transaction.apply_to(loaded.tree)
        # An error changes nothing. The snapshot's digest covers the transactions up to the snapshot's end.
        supersedes_digest = zxid > snapshot_end or (zxid == snapshot_end and digest is not None)
        if supersedes_digest and transaction.type != Type.ERROR:
            loaded.recorded_digest = digest
        loaded.zxid = zxid
        loaded.transactions += 1


def _follows(zxid: int, last: int) -> bool:
    """Whether no transaction can be missing between the two zxids. An epoch starts at 1, and may follow any other
    epoch.

    >>> _follows(0x1_0000_0008, 0x1_0000_0007), _follows(0x5_0000_0001, 0x1_0000_0007), _follows(9, 7)
    (True, True, False)
    """
    is_later_epoch = zxid >> EPOCH_BITS > last >> EPOCH_BITS
    counter = zxid & ((1 << EPOCH_BITS) - 1)
    return zxid == last + 1 or (is_later_epoch and counter == 1)


def _find_version_directory(given: Path) -> Path:
    return given / VERSION_DIRECTORY if (given / VERSION_DIRECTORY).is_dir() else given


def _read_number(path: Path) -> int | None:
    """Return the number that a text file contains, or None if the file does not exist."""
    try:
        return int(path.read_bytes())
    except FileNotFoundError:
        return None
    except ValueError:
        raise BootstrapError(f"{path} does not contain a number: {REMEDY}") from None


def _list_logs(directory: Path) -> list[tuple[int, str]]:
    """Return the first zxid and the name of each log, the oldest first."""
    return sorted((int(match[1], 16), match[0]) for name in _list_names(directory) if (match := _LOG.fullmatch(name)))


def _list_names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir()) if directory.is_dir() else []
