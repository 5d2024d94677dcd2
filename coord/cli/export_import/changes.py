"""The changes that make a subtree equal to a file: find them and show them."""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from coord.cli.common.diffs import diff_lines
from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.common.znode_documents import format_iso_time
from coord.cli.export_import.document import Content, tree_order
from coord.cli.export_import.stored_znodes import StoredZnode
from coord.core.state.queues.due_times import OFFSET_STEP_MS
from coord_client import ACL
from coord_client._profiles.values import format_acl
from coord_protocol.acls import PERMISSION_LETTERS
from coord_protocol.paths import parent_of


class Difference(NamedTuple):
    """The difference at one path."""

    path: str

    old: StoredZnode | None
    """None if the znode is created."""

    new: Content | None
    """None if the znode is deleted."""

    new_create_count: int | None = None
    """Value to which the znode's count of created children is raised; None if the count stays."""

    is_crdt: bool = False

    crdt_write: bytes | None = None
    """Data of the write that gives a CRDT znode its new value; None if the znode has that value."""

    @property
    def action(self) -> str:
        if self.old is None:
            return "create"
        if self.new is None:
            return "delete"
        return "change"

    @property
    def new_acl(self) -> tuple[ACL, ...] | None:
        """The ACL that the file gives to the znode; None if the file has none, or the znode has that ACL already."""
        if self.new is None or self.new.acl is None:
            return None
        if self.old is not None and set(self.new.acl) == set(self.old.acl or ()):
            return None
        return self.new.acl

    @property
    def new_ttl_ms(self) -> int | None:
        """The TTL that the file gives to the znode; None if the file has none, or the znode may have that TTL."""
        if self.new is None or not self.new.ttl_ms:
            return None
        if self.old is not None and (self.old.timers is None or self.old.timers.ttl_ms == self.new.ttl_ms):
            return None
        return self.new.ttl_ms

    @property
    def new_due_ms(self) -> int | None:
        """The time at which the item becomes due, or 0 for at once; None if it needs no other delay."""
        if self.new is None:
            return None
        if self.old is None or self.old.timers is None:
            return self.new.due_ms or None
        old_due_ms = self.old.timers.due_ms
        if self.old.data != self.new.data:  # the file's item replaces another item with its name
            return self.new.due_ms if self.new.due_ms or old_due_ms else None
        is_too_early = self.new.due_ms > old_due_ms + OFFSET_STEP_MS
        may_be_held = self.old.stat.num_children > 0 and not old_due_ms
        return self.new.due_ms if is_too_early and not may_be_held else None

    @property
    def old_data(self) -> bytes:
        """The data before the change; empty for null data, and for a znode that does not exist yet."""
        return self.old.data if self.old and self.old.data else b""

    @property
    def new_data(self) -> bytes:
        """The data after the change; empty for null data, and for a znode that is deleted."""
        return self.new.data if self.new and self.new.data else b""

    @property
    def only_forbids_writes(self) -> bool:
        """Whether the new ACL of an existing znode grants nothing new, and keeps all readers."""
        assert self.old is not None
        old_permissions = _expand_permissions(self.old.acl or ())
        new_permissions = _expand_permissions(self.new_acl or ())
        granted = new_permissions - old_permissions
        revoked_letters = {letter for _scheme, _id, letter in old_permissions - new_permissions}
        return not granted and "r" not in revoked_letters

    @property
    def needs_transaction(self) -> bool:
        """Whether anything but the ACL and the TTL differs, outside of CRDT subtrees."""
        if self.is_crdt:
            return False
        if self.old is None or self.new is None:
            return True
        return self.old.data != self.new.data or self.new_create_count is not None or self.new_due_ms is not None


def _expand_permissions(acl: Sequence[ACL]) -> set[tuple[str, str, str]]:
    """Return one (scheme, id, letter) for each single permission that the ACL grants."""
    return {
        (entry.scheme, entry.id, letter)
        for entry in acl
        for letter, bit in PERMISSION_LETTERS.items()
        if entry.perms & bit
    }


def find_changes(
    stored: Mapping[str, StoredZnode], desired: Mapping[str, Content], sequences: Mapping[str, int]
) -> list[Difference]:
    """Return the creations and changes, parents first. Raises `Failure` if a znode is of another kind."""
    changes = []
    for path in sorted(desired, key=tree_order):
        change = Difference(path, stored.get(path), desired[path], sequences.get(path))
        if change.old is not None and change.old.stat.ephemeral_owner:
            message = f"{path}: is ephemeral in the cluster; end its session, or remove it from the file"
            raise Failure(message, ExitCode.NO)
        if change.old and change.old.timers and change.new_ttl_ms and not change.old.timers.ttl_ms:
            remedy = "delete it with `coord rm`, or remove its `ttl` from the file"
            raise Failure(f"{path}: has no TTL in the cluster, and cannot get one; {remedy}", ExitCode.NO)
        if change.new_acl or change.new_ttl_ms or change.needs_transaction:
            changes.append(change)
    return changes


def find_deletions(stored: Mapping[str, StoredZnode], desired: Mapping[str, Content]) -> list[Difference]:
    """Return the deletions of the znodes that are not in the file, children first.

    Ephemeral znodes and their ancestors stay. They belong to running programs, and may be locks.
    """
    deletions = []
    in_use = set()
    # Children come first, so each znode that stays can mark its parent as in use.
    for path in sorted(stored.keys() - desired.keys(), key=tree_order, reverse=True):
        if stored[path].stat.ephemeral_owner or path in in_use:
            in_use.add(parent_of(path))
        else:
            deletions.append(Difference(path, stored[path], None))
    return deletions


def format_change(change: Difference, *, with_details: bool) -> Iterator[str]:
    """Yield the line that names a change. `with_details` adds the differences of the data and of the metadata."""
    yield f"{change.action} {change.path}"
    if not with_details:
        return

    if change.new_acl:
        new_acl = _format_entries(change.new_acl)
        if change.old is None:
            yield f"  acl: {new_acl}"
        else:
            yield f"  acl: {_format_entries(change.old.acl or ())} -> {new_acl}"
    if change.new and change.new_create_count is not None:
        yield f"  next_sequence: {change.new.next_sequence}"
    if change.new_ttl_ms:
        yield f"  ttl: {change.new_ttl_ms / 1000:.15g}"
    if change.new_due_ms is not None:
        yield f"  due: {format_iso_time(change.new_due_ms) if change.new_due_ms else 'now'}"
    for line in diff_lines(change.old_data, change.new_data):
        yield f"  {line}"


def _format_entries(acl: Sequence[ACL]) -> str:
    return " ".join(map(format_acl, acl))
