"""Select the files of a ZooKeeper server that are needed, and load the tree from them.

As when ZooKeeper starts, loading begins with the newest complete snapshot. Then the logs are applied, beginning with
the last log that starts at or before the snapshot. Zxids have no gaps within an epoch, so a missing file is detected.
From 3.6 on a snapshot also says up to which zxid the logs must reach.
"""

import hashlib
import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from coord.backup.errors import BootstrapError
from coord.storage.errors import DamagedFile
from coord.zookeeper_import.jute import MalformedFile
from coord.zookeeper_import.log import LogFile
from coord.zookeeper_import.old_tree import OldTree
from coord.zookeeper_import.snapshot import FuzzyEnd, IncompleteSnapshot, read_snapshot, unpack
from coord.zookeeper_import.transaction import Type

VERSION_DIRECTORY: Final = "version-2"
"""Directory for all files that ZooKeeper creates in its dataDir and in its dataLogDir."""

EPOCH_BITS: Final = 32

_SNAPSHOT: Final = re.compile(r"snapshot\.([0-9a-f]{1,16})(?:\.(gz|snappy))?")
_LOG: Final = re.compile(r"log\.([0-9a-f]{1,16})")

REMEDY: Final = (
    "take the data of another server of the ensemble; or start this one, if it still starts, because it writes a new"
    " snapshot then"
)
"""Advice to the operator for the case that a file is damaged."""


@dataclass(slots=True)
class LoadedTree:
    """The loaded tree, and how it was loaded."""

    tree: OldTree
    zxid: int
    """Zxid of the last transaction."""
    snapshot: Path
    fingerprint: "hashlib._Hash"
    """SHA-256 of the data that was read."""
    transactions: int = 0
    """Number of transactions after the snapshot."""
    digest: bool | None = None
    """Whether the tree matches the digest that ZooKeeper recorded; None if there is no comparable digest."""
    warnings: list[str] = field(default_factory=list)
    """Warnings for the operator."""


class ServerFiles:
    """The files of a stopped ZooKeeper server."""

    def __init__(self, data: Path, logs: Path | None) -> None:
        """List the files in the server's dataDir, and in its dataLogDir if it has one. Raises `BootstrapError`."""
        self.directory = _directory(data)
        self.log_directory = self.directory if logs is None else _directory(logs)
        names = _names(self.directory)
        self._snapshots = sorted(
            [(int(match[1], 16), match[0]) for name in names if (match := _SNAPSHOT.fullmatch(name))], reverse=True
        )
        self._logs = sorted(
            [(int(match[1], 16), match[0]) for name in _names(self.log_directory) if (match := _LOG.fullmatch(name))]
        )
        if not self._snapshots:
            raise BootstrapError(f"{self.directory} has no snapshot: is this the dataDir of a ZooKeeper server?")
        if not self._logs and logs is None:
            raise BootstrapError(
                f"{self.directory} has no log: name the server's dataLogDir with --log-dir. If there is none, and the"
                f" snapshot is all, say so with --log-dir {self.directory}"
            )

    def read(self) -> LoadedTree:
        """Load the tree. Raises `DamagedFile`, and `BootstrapError` if a file is missing."""
        found, fuzzy_end, unfinished = self._read_snapshot()
        changed, digest = self._read_logs(found)
        if fuzzy_end is not None and changed <= fuzzy_end.zxid and digest is None:
            digest = fuzzy_end.digest
        reached = max(unfinished, fuzzy_end.zxid if fuzzy_end is not None else 0)
        if found.zxid < reached:
            raise BootstrapError(
                f"{self.log_directory}: the logs end with zxid {found.zxid:#x}, and a snapshot has data from"
                f" {reached:#x}: logs are missing (does the server have a dataLogDir? Name it with --log-dir)"
            )
        if digest is not None:
            found.digest = found.tree.digest() == digest
            if not found.digest:
                found.warnings.append(
                    "the tree does not match the digest that ZooKeeper recorded; ZooKeeper would load the same tree,"
                    " and log the mismatch: compare the digests in the logs of its servers"
                )
        return found

    def _read_snapshot(self) -> tuple[LoadedTree, FuzzyEnd | None, int]:
        """Load the newest complete snapshot. Returns the tree, the snapshot's `FuzzyEnd`, and the highest zxid of a
        newer, incomplete snapshot (0 if there is no such snapshot)."""
        unfinished: list[int] = []
        warnings: list[str] = []
        for zxid, name in self._snapshots:
            try:
                found, fuzzy_end = self._read_one(zxid, name)
            except IncompleteSnapshot:
                warnings.append(f"{self.directory / name} was not finished and is passed over, as ZooKeeper does")
                unfinished.append(zxid)
                continue
            except MalformedFile as error:
                raise DamagedFile(str(self.directory), name, error.offset, f"{error.what}: {REMEDY}") from None
            found.warnings += warnings
            return found, fuzzy_end, max(unfinished, default=0)
        raise BootstrapError(f"{self.directory}: no snapshot was ever finished; {REMEDY}")

    def _read_one(self, zxid: int, name: str) -> tuple[LoadedTree, FuzzyEnd | None]:
        path = self.directory / name
        if name.endswith(".snappy"):
            raise BootstrapError(
                f"{path} is compressed with snappy, which coord cannot read: start the server with"
                " -Dzookeeper.snapshot.compression.method=gz, and stop it when it has written a new one"
            )
        content = unpack(path.read_bytes(), name.endswith(".gz"))
        tree = OldTree()
        fuzzy_end = read_snapshot(content, tree)
        return LoadedTree(tree, zxid, path, hashlib.sha256(content)), fuzzy_end

    def _read_logs(self, found: LoadedTree) -> tuple[int, int | None]:
        """Apply the transactions after the snapshot.

        Returns the zxid of the last transaction that may have changed the tree (0 if there is none), and its digest if
        that is comparable.
        """
        needed = self._needed(found.zxid)
        if not needed:
            found.warnings.append(f"{self.log_directory} has no log: writes after the snapshot are not imported")
        changed, digest = 0, None
        for name in needed:
            log = LogFile((self.log_directory / name).read_bytes())
            found.fingerprint.update(log.content)
            try:
                for offset, transaction in log.transactions():
                    if transaction.zxid <= found.zxid:
                        continue
                    if not _follows(transaction.zxid, found.zxid):
                        what = f"zxid {transaction.zxid:#x} after {found.zxid:#x}: what is between them is missing"
                        raise MalformedFile(offset, what)
                    noted = transaction.apply_to(found.tree)
                    if transaction.type != Type.ERROR:  # errors have no digest
                        changed, digest = transaction.zxid, noted
                    found.zxid = transaction.zxid
                    found.transactions += 1
            except MalformedFile as error:
                what = f"{error.what}: {REMEDY}"
                raise DamagedFile(str(self.log_directory), name, error.offset, what) from None
            if log.torn_at is not None:
                found.warnings.append(
                    f"{self.log_directory / name}: the last transaction, at offset {log.torn_at}, was not finished and"
                    " is left out, as ZooKeeper does; it was never acknowledged to a client"
                )
        return changed, digest

    def _needed(self, snapshot: int) -> list[str]:
        """Return the names of the logs that may have transactions from after the start of the snapshot with this
        zxid."""
        start = max([zxid for zxid, _ in self._logs if zxid <= snapshot], default=0)
        return [name for zxid, name in self._logs if zxid >= start]


def _follows(zxid: int, last: int) -> bool:
    """Whether no transaction can be missing between the two zxids. An epoch starts at 1, and may follow any other
    epoch.

    >>> _follows(0x1_0000_0008, 0x1_0000_0007), _follows(0x5_0000_0001, 0x1_0000_0007), _follows(9, 7)
    (True, True, False)
    """
    return zxid == last + 1 or (zxid >> EPOCH_BITS > last >> EPOCH_BITS and zxid & ((1 << EPOCH_BITS) - 1) == 1)


def _directory(given: Path) -> Path:
    return given / VERSION_DIRECTORY if (given / VERSION_DIRECTORY).is_dir() else given


def _names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir()) if directory.is_dir() else []
