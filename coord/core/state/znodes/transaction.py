"""Several changes of the tree with one zxid, of which either all take effect or none.

The changes are made to the tree itself, and reverted in reverse order if one is refused. An overlay that is merged at
the end was rejected: every check would have to look in two places, while reverting only puts the old immutable znodes
back. No client can read the state in between, and watch events are sent at the end. As a result, a refused transaction
has no effect: no counter changes, and no watch fires.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from coord.core.state.history.change_history import ChangeHistory
from coord.core.state.history.changes import RecordedChange
from coord.core.state.history.recorder import Recorder
from coord.core.state.log.commands import TTL_MODES
from coord.core.state.log.feature_levels import TIMERS_LEVEL
from coord.core.state.outcomes import MAX_EVENTS_PER_STEP, STEP, Created, Outcome
from coord.core.state.sessions.leases import Lease, Leases, Session
from coord.core.state.znodes import system, znode_operations
from coord.core.state.znodes.acl import Acl
from coord.core.state.znodes.tree import Tree
from coord.core.state.znodes.watches import Watches
from coord.core.state.znodes.znode import AUTOMATIC_EXPIRY, NO_EXPIRY, Expiry, Znode
from coord_protocol.errors import Code
from coord_protocol.paths import parent_of
from coord_protocol.requests import ANY_VERSION, MAX_ZNODE_TTL_MS

Call = tuple[Callable[..., object], tuple[Any, ...]]
"""A function and its arguments."""

_BYTES_PER_CHANGE: Final = 512
"""Bytes of written data that count as one change between two pauses. A short command can move an item with long data,
which the history records twice, so a count of the changes alone would allow a long step."""


class Transaction:
    """The changes that one command of a session has made so far."""

    def __init__(
        self,
        tree: Tree,
        leases: Leases,
        watches: Watches,
        history: ChangeHistory,
        recorder: Recorder,
        session: Session,
        zxid: int,
        level: int,
    ) -> None:
        self.tree = tree
        self.leases = leases
        self.session = session
        self.zxid = zxid
        self.level = level
        """The active feature level."""
        self._watches = watches
        self._history = history
        self._recorder = recorder
        self.time_ms = recorder.time_ms

        self._added_bytes = 0
        self._checked_children = 0

        self._on_revert: list[Call] = []
        """Calls that revert the changes."""

        self._on_commit: list[Call] = []
        """Calls that record the changes, and that fire their watch events with the ACLs at the time of each change."""

        self._last_record = 0
        """Index in `_on_commit` of the call that records the latest change."""

    @property
    def size(self) -> int:
        """Estimate of the work done so far: about the number of changes and checks, plus a share for long data."""
        return len(self._on_revert) + self._checked_children + self._added_bytes // _BYTES_PER_CHANGE

    # Commit and revert

    def commit(self) -> Iterator[None]:
        """Record the changes in the history, and fire their watches, with pauses."""
        return self._call_all(self._on_commit)

    def revert(self) -> Iterator[None]:
        """Revert all changes, with pauses."""
        return self._call_all(self._on_revert[::-1])

    def finish(self, outcome: Outcome) -> Outcome:
        """Revert the changes if `outcome` is an error, and commit them otherwise. This does not pause."""
        calls = self._on_revert[::-1] if type(outcome) is Code else self._on_commit
        for function, arguments in calls:
            function(*arguments)
        return outcome

    def _call_all(self, calls: Sequence[Call]) -> Iterator[None]:
        for number, (function, arguments) in enumerate(calls, 1):
            function(*arguments)
            if number % STEP == 0 or self._watches.events_since_pause > MAX_EVENTS_PER_STEP:
                yield from self._watches.pause_and_deliver()

    # Operations of clients, with all checks of `znode_operations`

    def create(
        self, path: str, data: bytes | None, acl: Acl, mode: int, ttl_ms: int = 0, lease: Lease | None = None
    ) -> Created | Code:
        """Create a znode. A system znode is created together with its missing parents."""
        tree = self.tree
        session = self.session
        parent_path = parent_of(path)

        if parent_path not in tree.znodes:
            for missing in system.missing_parents(tree.znodes, session.identities, path):
                self.add(missing, b"", tree.znodes[parent_of(missing)].acl, expiry=AUTOMATIC_EXPIRY)
        parent = tree.znodes.get(parent_path)
        outcome = znode_operations.create(
            tree, self.leases, session, path, data, acl, mode, ttl_ms, self.zxid, self.time_ms, lease
        )
        if isinstance(outcome, Created):
            assert parent is not None, "a created znode has a parent"
            self._on_created(outcome.path, outcome.znode, parent_path, parent)  # a sequential path now has its number
        return outcome

    def delete(self, path: str, version: int = ANY_VERSION) -> Code | None:
        tree = self.tree
        parent_path = parent_of(path)
        parent = tree.znodes.get(parent_path)
        znode = tree.znodes.get(path)
        order = self._find_creation_number(path, znode)
        outcome = znode_operations.delete(tree, self.leases, self.session, path, version, self.zxid)
        if not isinstance(outcome, Znode):
            return outcome
        assert parent is not None, "a deleted znode had a parent"
        assert outcome is znode, "an undo restores the znode that was deleted"
        self._on_deleted(path, outcome, parent_path, parent, order)
        return None

    def set_data(self, path: str, data: bytes | None, version: int = ANY_VERSION) -> Znode | Code:
        tree = self.tree
        zxid = self.zxid
        old = tree.znodes.get(path)
        outcome = znode_operations.set_data(tree, self.leases, self.session, path, data, version, zxid, self.time_ms)
        if not isinstance(outcome, Znode):
            return outcome
        assert old is not None, "a znode existed before its set_data"
        self._on_revert.append((tree.undo_set_data, (path, old)))
        self._record(self._recorder.written(path, zxid, outcome, old, self.session))
        if self._watches.connections:
            self._on_commit.append((self._watches.fire_data_changed, (path, zxid, outcome.acl)))
        return outcome

    def put_ttl(self, path: str, data: bytes | None, acl: Acl, ttl_ms: int) -> Znode | Code:
        """Create or renew a znode with a TTL: see `PutTTLRequest`."""
        if not 0 < ttl_ms <= MAX_ZNODE_TTL_MS:
            return Code.BAD_ARGUMENTS

        old = self.tree.znodes.get(path)
        if old is None or not old.ttl_ms:  # the create refuses a znode of another kind
            created = self.create(path, data, acl, TTL_MODES[0], ttl_ms=ttl_ms)
            return created.znode if isinstance(created, Created) else created

        written = self.set_data(path, data)
        if isinstance(written, Znode):
            written = replace(written, expiry=Expiry(ttl_ms))
            self.tree.znodes[path] = written  # no index depends on the length of a TTL
            if ttl_ms != old.ttl_ms:
                self._record_old_timers(old)
        return written

    def raise_sequence(self, path: str, creates: int) -> Code | None:
        tree = self.tree
        zxid = self.zxid
        old = tree.znodes.get(path)
        outcome = znode_operations.raise_sequence(tree, self.session, path, creates, zxid)
        if not isinstance(outcome, Znode):
            return outcome
        self._on_revert.append((tree.replace_counters, (path, old)))
        assert old is not None, "a znode existed before its sequence was raised"
        self._record(self._recorder.sequence_raised(path, zxid, outcome, old, self.session))
        if self._watches.connections:
            self._on_commit.append((self._watches.fire_data_changed, (path, zxid, outcome.acl)))
        return None

    def check_children(self, path: str, pzxid: int, mzxids: Mapping[str, int]) -> Code | None:
        self._checked_children += len(mzxids)
        return znode_operations.check_children(self.tree, self.session, path, pzxid, mzxids)

    # Changes without checks. The caller has checked the path, the permissions and the limits.

    def add(
        self, path: str, data: bytes | None, acl: Acl, *, is_ephemeral: bool = False, expiry: Expiry = NO_EXPIRY
    ) -> None:
        """Add a znode without a TTL below an existing parent."""
        tree = self.tree
        parent_path = parent_of(path)

        assert path not in tree.znodes, "a znode is created once"
        owner = self.session.id if is_ephemeral else 0
        parent = tree.znodes[parent_path]
        znode = Znode.new(data, acl, self.zxid, self.time_ms, owner, expiry)
        tree.indexes.note_access(path)
        if is_ephemeral:
            self.leases.add_znode(self.session, path)
        tree.add(path, znode, parent_path, parent, self.zxid)
        self._added_bytes += len(data or b"")
        self._on_created(path, znode, parent_path, parent)

    def remove(self, path: str) -> None:
        """Remove an existing znode without children."""
        tree = self.tree
        parent_path = parent_of(path)
        parent = tree.znodes[parent_path]
        znode = tree.znodes[path]
        order = self._find_creation_number(path, znode)
        tree.indexes.note_access(path)
        if znode.owner:
            self.leases.remove_znode(self.leases.table[znode.owner], path)
        tree.remove(path, parent_path, parent, self.zxid)
        self._on_deleted(path, znode, parent_path, parent, order)

    def set_ttl(self, path: str, ttl_ms: int) -> None:
        """Give the znode that was just written a TTL that begins now, or make it persistent if `ttl_ms` is 0."""
        tree = self.tree
        old = tree.znodes[path]
        tree.replace_expiry(path, replace(old, expiry=Expiry(ttl_ms), renewed_ms=tree.clock_ms if ttl_ms else 0))
        self._on_revert.append((tree.replace_expiry, (path, old)))
        self._record_old_timers(old)

    def set_queue_fields(self, path: str, attempts: int, due_ms: int, availability: int) -> None:
        """Set the three `Znode` fields that only queue items and their claims use. Clients see no change of the
        znode."""
        old = self.tree.znodes[path]
        self.tree.replace_queue_fields(path, replace(old, attempts=attempts, due_ms=due_ms, availability=availability))
        self._on_revert.append((self.tree.replace_queue_fields, (path, old)))

    def set_delay(self, path: str, due_ms: int) -> None:
        """Set an item's `due_ms`, and note the lease clock if its data was written just now (see `due_times`)."""
        old = self.tree.znodes[path]
        item = replace(old, due_ms=due_ms)
        if self.level >= TIMERS_LEVEL and not old.expiry:
            item = replace(item, renewed_ms=self.tree.clock_ms if old.mtime_ms == self.time_ms else 0)
        self.tree.replace_queue_fields(path, item)
        self._on_revert.append((self.tree.replace_queue_fields, (path, old)))

    def _find_creation_number(self, path: str, znode: Znode | None) -> int:
        """Return the creation number of a znode among the znodes of its owner; 0 without an owner."""
        return self.leases.table[znode.owner].znodes[path] if znode is not None and znode.owner else 0

    def _on_created(self, path: str, znode: Znode, parent_path: str, parent: Znode) -> None:
        """Record how to undo a create, and its watch events. `parent` is the parent before the create."""
        self._on_revert.append((self.tree.undo_add, (path, parent_path, parent)))
        if znode.owner:
            self._on_revert.append((self.leases.undo_add_znode, (self.leases.table[znode.owner], path)))
        self._record(self._recorder.written(path, self.zxid, znode, None, self.session))
        if self._watches.connections:
            self._on_commit.append((self._watches.fire_created, (path, parent_path, self.zxid, znode.acl, parent.acl)))

    def _on_deleted(self, path: str, znode: Znode, parent_path: str, parent: Znode, order: int) -> None:
        """Record how to undo a delete, and its watch events. `parent` is the parent before the delete."""
        self._on_revert.append((self.tree.undo_remove, (path, znode, parent_path, parent)))
        if znode.owner:
            self._on_revert.append((self.leases.undo_remove_znode, (self.leases.table[znode.owner], path, order)))
        self._record(self._recorder.deleted(path, self.zxid, znode, self.session))
        if self._watches.connections:
            self._on_commit.append((self._watches.fire_deleted, (path, parent_path, self.zxid, znode.acl, parent.acl)))

    def _record(self, change: RecordedChange) -> None:
        """Let a change enter the history if the transaction is committed."""
        self._last_record = len(self._on_commit)
        self._on_commit.append((self._history.record, (change,)))

    def _record_old_timers(self, old: Znode) -> None:
        """Add the timers of `old` to the latest change, which is the write that comes with a new TTL."""
        record, (change,) = self._on_commit[self._last_record]
        self._on_commit[self._last_record] = record, (self._recorder.with_timers(change, old),)
