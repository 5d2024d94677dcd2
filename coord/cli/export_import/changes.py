"""The changes that make a subtree equal to a file: find them and show them."""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from coord.cli.common.acl_option import format_acl
from coord.cli.common.diffs import diff_lines
from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.export_import.document import Content, tree_order
from coord.cli.export_import.reading import StoredZnode
from coord_client import ACL
from coord_client._profiles.values import LETTERS
from coord_protocol.paths import parent_of


class Difference(NamedTuple):
    """The difference at one path."""

    path: str

    old: StoredZnode | None
    """None if the znode is created."""

    new: Content | None
    """None if the znode is deleted."""

    creates: int | None = None
    """Value to which the znode's count of created children is raised; None if the count stays."""

    is_crdt: bool = False

    crdt_write: bytes | None = None
    """Data of the write that gives a CRDT znode its new value; None if the znode has that value."""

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

    @property
    def needs_transaction(self) -> bool:
        """Whether anything but the ACL differs, outside of CRDT subtrees."""
        if self.is_crdt:
            return False
        return self.old is None or self.new is None or self.old.data != self.new.data or self.creates is not None


def _grants(acl: Sequence[ACL]) -> set[tuple[str, str, str]]:
    return {(each.scheme, each.id, letter) for each in acl for letter, bit in LETTERS.items() if each.perms & bit}


def find_changes(
    stored: Mapping[str, StoredZnode], wanted: Mapping[str, Content], sequences: Mapping[str, int]
) -> list[Difference]:
    """Return the creations and changes, parents first. Raises `Failure` if a wanted znode is ephemeral."""
    changes = []
    for path in sorted(wanted, key=tree_order):
        change = Difference(path, stored.get(path), wanted[path], sequences.get(path))
        if change.old is not None and change.old.stat.ephemeral_owner:
            message = f"{path}: is ephemeral in the cluster; end its session, or remove it from the file"
            raise Failure(message, ExitCode.NO)
        if change.new_acl or change.needs_transaction:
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
    if new and change.creates is not None:
        yield f"  next_sequence: {new.next_sequence}"
    old_data, new_data = (each.data if each and each.data else b"" for each in (old, new))
    yield from (f"  {line}" for line in diff_lines(old_data, new_data))
