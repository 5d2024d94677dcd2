"""The changes that make a subtree equal to a file: find them, show them, and write them."""

from collections.abc import Iterator, Mapping, Sequence
from difflib import unified_diff
from itertools import islice
from typing import Final, NamedTuple

from coord.cli.common.acl_option import format_acl
from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.common.progress import Tally
from coord.cli.subtrees.document import Content, tree_order
from coord.cli.subtrees.reading import StoredZnode
from coord_client import ACL, Client
from coord_client._operations.transaction import Create, Delete, Op, Set
from coord_client._profiles.values import LETTERS
from coord_protocol.paths import parent_of

TRANSACTION_BYTES: Final = 500_000
"""Limit for the estimated size of one transaction: half of what coord and ZooKeeper accept by default."""

OVERHEAD_BYTES: Final = 100
"""Upper bound for the bytes that an operation or its reply takes beside its path, its data and its ACL."""

ACL_ENTRY_BYTES: Final = 12  # the permissions, and the lengths of the scheme and of the id


class Difference(NamedTuple):
    """The difference at one path."""

    path: str

    old: StoredZnode | None
    """None if the znode is created."""

    new: Content | None
    """None if the znode is deleted."""

    @property
    def action(self) -> str:
        return "create" if self.old is None else "delete" if self.new is None else "change"

    @property
    def new_acl(self) -> tuple[ACL, ...] | None:
        """The ACL that the file gives to the znode; None if the file has none, or the znode has that ACL already."""
        acl = self.new.acl if self.new else None
        return None if self.old and set(acl or ()) == set(self.old.acl or ()) else acl

    @property
    def only_forbids_writes(self) -> bool:
        """Whether the new ACL of an existing znode grants nothing new, and keeps all readers."""
        assert self.old is not None
        old, new = _grants(self.old.acl or ()), _grants(self.new_acl or ())
        return new <= old and all(letter != "r" for *_, letter in old - new)

    def operation(self) -> Op | None:
        """Return the write of this change; None if the data stays. It fails if the znode has changed meanwhile."""
        if self.new is None:
            assert self.old is not None
            return Delete(self.path, self.old.stat.version)
        if self.old is None:
            return Create(self.path, self.new.data, acl=self.new.acl)
        return None if self.old.data == self.new.data else Set(self.path, self.new.data, self.old.stat.version)


def _grants(acl: Sequence[ACL]) -> set[tuple[str, str, str]]:
    return {(each.scheme, each.id, letter) for each in acl for letter, bit in LETTERS.items() if each.perms & bit}


def find_changes(stored: Mapping[str, StoredZnode], wanted: Mapping[str, Content]) -> list[Difference]:
    """Return the creations and changes, parents first. Raises `Failure` if a wanted znode is ephemeral."""
    changes = []
    for path in sorted(wanted, key=tree_order):
        change = Difference(path, stored.get(path), wanted[path])
        if change.old is not None and change.old.stat.ephemeral_owner:
            message = f"{path}: is ephemeral in the cluster; end its session, or remove it from the file"
            raise Failure(message, ExitCode.NO)
        if change.new_acl or change.operation() is not None:
            changes.append(change)
    return changes


def find_deletions(stored: Mapping[str, StoredZnode], wanted: Mapping[str, Content]) -> list[Difference]:
    """Return the deletions of the unwanted znodes, children first.

    Ephemeral znodes and their ancestors stay. They belong to running programs, and may be locks.
    """
    deletions, in_use = [], set()
    for path in sorted(stored.keys() - wanted.keys(), key=tree_order, reverse=True):
        if stored[path].stat.ephemeral_owner or path in in_use:
            in_use.add(parent_of(path))
        else:
            deletions.append(Difference(path, stored[path], None))
    return deletions


def lines_of(change: Difference, *, with_details: bool) -> Iterator[str]:
    """Yield the line that names a change. `with_details` adds the differences of the ACL and of the data."""
    yield f"{change.action} {change.path}"
    if not with_details:
        return
    old, new = change.old, change.new
    if change.new_acl:
        before = "" if old is None else " ".join(map(format_acl, old.acl or ())) + " -> "
        yield f"  acl: {before}{' '.join(map(format_acl, change.new_acl))}"
    old_data, new_data = old.data if old else b"", new.data if new else b""
    if old_data == new_data:
        return
    try:
        old_lines, new_lines = (data.decode().split("\n") if data else [] for data in (old_data, new_data))
    except UnicodeDecodeError:
        yield f"  binary data: {len(old_data):,} bytes -> {len(new_data):,} bytes"
        return
    for line in islice(unified_diff(old_lines, new_lines), 3, None):  # the first three lines are headers
        yield "  ..." if line.startswith("@@") else f"  {line}"


async def write_changes(client: Client, changes: Sequence[Difference], tally: Tally) -> None:
    """Write the changes in their order, in one transaction if they fit into one. `tally` counts the finished changes.

    A transaction cannot set an ACL. ACLs are set first, so that new data is never readable under an old ACL. An ACL
    that only forbids writes is set last, because it may forbid these very changes.
    """
    tally.update(0, len(changes))
    with_acls = [change for change in changes if change.old and change.new_acl]
    for change in with_acls:
        if not change.only_forbids_writes:
            await _set_acl(client, change, tally)
    for batch in _batches(client, [operation for change in changes if (operation := change.operation()) is not None]):
        await client.multi(batch)
        tally.done += len(batch)
    for change in with_acls:
        if change.only_forbids_writes:
            await _set_acl(client, change, tally)


async def _set_acl(client: Client, change: Difference, tally: Tally) -> None:
    assert change.old is not None
    assert change.new_acl is not None
    await client.set_acl(change.path, change.new_acl, change.old.stat.aversion)
    tally.done += change.operation() is None  # a change of the data is counted with its transaction


def _batches(client: Client, writes: Sequence[Op]) -> Iterator[list[Op]]:
    batch: list[Op] = []
    room = TRANSACTION_BYTES
    for write in writes:
        size = OVERHEAD_BYTES + len(client.session.chroot.to_server(write.path).encode())
        if isinstance(write, Create | Set):
            size += len(write.data)
        if isinstance(write, Create):
            size += sum(len(format_acl(entry).encode()) + ACL_ENTRY_BYTES for entry in write.acl or client.default_acl)
        if batch and size > room:
            yield batch
            batch, room = [], TRANSACTION_BYTES
        batch.append(write)
        room -= size
    if batch:
        yield batch
