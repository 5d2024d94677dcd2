"""Multi: several operations as one transaction with one zxid. Each operation sees the results of the earlier
operations, and either all are applied or none.

The operations are applied to the tree itself, and reverted in reverse order if one is refused. An overlay that is
merged at the end was rejected: every check would have to look in two places, while reverting only puts the old
immutable znodes back. No client can read the state in between, and watch events are sent at the end. So a refused multi
has no effect: no counter changes, and no watch fires.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from coord.core.state import system, znode_operations
from coord.core.state.commands import (
    HEAD,
    LENGTH_OF_COMMAND,
    OPCODE,
    CommandKind,
    decode_create,
    decode_path,
    decode_raise_counters,
    decode_set_data,
)
from coord.core.state.history.change_history import ChangeHistory
from coord.core.state.history.changes import RecordedChange
from coord.core.state.history.recorder import Recorder
from coord.core.state.leases import Leases, Session
from coord.core.state.outcomes import (
    MAX_EVENTS_PER_STEP,
    STEP,
    STEP_BYTES,
    Created,
    MultiDone,
    MultiFailed,
    Outcome,
    Steps,
)
from coord.core.state.tree import Tree
from coord.core.state.watches import Watches
from coord.core.state.znode import AUTOMATIC_EXPIRY, Znode
from coord_protocol.errors import Code
from coord_protocol.paths import parent_of

Call = tuple[Callable[..., object], tuple[Any, ...]]
"""A function and its arguments."""


class Multi:
    """A multi that is being applied."""

    def __init__(
        self,
        tree: Tree,
        leases: Leases,
        watches: Watches,
        history: ChangeHistory,
        recorder: Recorder,
        session: Session,
        zxid: int,
    ) -> None:
        self._tree = tree
        self._leases = leases
        self._watches = watches
        self._history = history
        self._recorder = recorder
        self._session = session
        self._zxid = zxid
        self._wall_ms = recorder.time_ms

        self._undo: list[Call] = []
        """Calls that revert the operations done so far."""

        self._events: list[Call] = []
        """Calls that record the changes of the operations done so far, and that fire their watch events with the ACLs
        at the time of each operation."""

    def apply(self, data: bytes, offset: int, end: int) -> Steps:
        """Apply the operations in data[offset:end], with pauses."""
        start = offset
        results: list[tuple[int, Outcome]] = []
        pause_at = offset + STEP_BYTES
        while offset < end:
            (opcode,) = OPCODE.unpack_from(data, offset)
            offset += OPCODE.size
            kind, length, _, _, number, path_length = HEAD.unpack_from(data, offset)
            body = offset + HEAD.size
            offset += length
            outcome = _OPERATIONS[kind](self, data, body, offset, number, path_length)
            if type(outcome) is Code:
                yield from self._call_all(self._undo[::-1])
                return MultiFailed(len(results), outcome, _count(data, start, end))
            results.append((opcode, outcome))
            if len(results) % STEP == 0 or offset > pause_at:  # long ACLs take long
                pause_at = offset + STEP_BYTES
                yield
        assert bool(self._undo) == bool(self._events), "a multi that has changed the tree records its changes"
        yield from self._call_all(self._events)
        return MultiDone(results)

    def create_with_parents(self, data: bytes, body: int, end: int, number: int, path_length: int) -> Outcome:
        """Apply a single create, and create the missing parents of a system znode with it: all or none."""
        outcome = self._create(data, body, end, number, path_length)
        for function, arguments in self._undo[::-1] if type(outcome) is Code else self._events:
            function(*arguments)
        return outcome

    def _create(self, data: bytes, body: int, end: int, number: int, path_length: int) -> Outcome:
        path, content, acl, mode, lease_id, ttl_ms = decode_create(data, body, end, number, path_length)
        tree, session = self._tree, self._session
        if parent_of(path) not in tree.znodes:
            for missing in system.missing_parents(tree.znodes, session.identities, path):
                self._create_parent(missing)
        parent = tree.znodes.get(parent_of(path))
        outcome = znode_operations.create(
            tree, self._leases, session, path, content, acl, mode, lease_id, ttl_ms, self._zxid, self._wall_ms
        )
        if isinstance(outcome, Created):
            assert parent is not None, "a created znode has a parent"
            self._created(outcome.path, outcome.znode, parent)  # a sequential znode now has its number
        return outcome

    def _create_parent(self, path: str) -> None:
        parent = self._tree.znodes[parent_of(path)]
        znode = Znode.new(b"", parent.acl, self._zxid, self._wall_ms, expiry=AUTOMATIC_EXPIRY)
        self._tree.add(path, znode, parent_of(path), parent, self._zxid)
        self._created(path, znode, parent)

    def _created(self, path: str, znode: Znode, parent: Znode) -> None:
        """Record how to undo a create, and its watch events. `parent` is the parent before the create."""
        parent_path = parent_of(path)
        self._undo.append((self._tree.undo_add, (path, parent_path, parent)))
        if znode.owner:
            self._undo.append((self._leases.undo_add_znode, (self._leases.table[znode.owner], path)))
        self._record(self._recorder.written(path, self._zxid, znode, None, self._session))
        if self._watches.connections:
            self._events.append((self._watches.fire_created, (path, parent_path, self._zxid, znode.acl, parent.acl)))

    def _delete(self, data: bytes, body: int, end: int, version: int, path_length: int) -> Outcome:
        path = decode_path(data, body, path_length)
        tree, zxid = self._tree, self._zxid
        parent_path = parent_of(path)
        parent, znode = tree.znodes.get(parent_path), tree.znodes.get(path)
        holder = self._leases.table[znode.owner] if znode is not None and znode.owner else None
        order = holder.znodes[path] if holder is not None else 0
        outcome = znode_operations.delete(tree, self._leases, self._session, path, version, zxid)
        if not isinstance(outcome, Znode):
            return outcome
        assert parent is not None, "a deleted znode had a parent"
        assert outcome is znode, "an undo restores the znode that was deleted"
        self._undo.append((tree.undo_remove, (path, outcome, parent_path, parent)))
        if holder is not None:
            self._undo.append((self._leases.undo_remove_znode, (holder, path, order)))
        self._record(self._recorder.deleted(path, zxid, outcome, self._session))
        if self._watches.connections:
            arguments = (path, parent_path, zxid, outcome.acl, parent.acl)
            self._events.append((self._watches.fire_deleted, arguments))
        return None

    def _set_data(self, data: bytes, body: int, end: int, version: int, path_length: int) -> Outcome:
        path, content = decode_set_data(data, body, end, path_length)
        tree, zxid = self._tree, self._zxid
        old = tree.znodes.get(path)
        outcome = znode_operations.set_data(
            tree, self._leases, self._session, path, content, version, zxid, self._wall_ms
        )
        if not isinstance(outcome, Znode):
            return outcome
        assert old is not None, "a znode existed before its set_data"
        self._undo.append((tree.undo_set_data, (path, old)))
        self._record(self._recorder.written(path, zxid, outcome, old, self._session))
        if self._watches.connections:
            self._events.append((self._watches.fire_data_changed, (path, zxid, outcome.acl)))
        return outcome

    def _raise_counters(self, data: bytes, body: int, end: int, version: int, path_length: int) -> Outcome:
        path, creates = decode_raise_counters(data, body, end, path_length)
        tree, zxid = self._tree, self._zxid
        old = tree.znodes.get(path)
        outcome = znode_operations.raise_counters(tree, self._session, path, version, creates, zxid)
        if not isinstance(outcome, Znode):
            return outcome
        self._undo.append((tree.replace_counters, (path, old)))
        assert old is not None, "a znode existed before its counters were raised"
        self._record(self._recorder.counters_raised(path, zxid, outcome, old, self._session))
        if self._watches.connections:
            self._events.append((self._watches.fire_data_changed, (path, zxid, outcome.acl)))
        return None

    def _record(self, change: RecordedChange) -> None:
        """Let a change enter the history if the multi succeeds."""
        self._events.append((self._history.record, (change,)))

    def _check(self, data: bytes, body: int, end: int, version: int, path_length: int) -> Outcome:
        return znode_operations.check(self._tree, self._session, decode_path(data, body, path_length), version)

    def _call_all(self, calls: Sequence[Call]) -> Iterator[None]:
        for number, (function, arguments) in enumerate(calls, 1):
            function(*arguments)
            if number % STEP == 0 or self._watches.events_since_pause > MAX_EVENTS_PER_STEP:
                yield from self._watches.pause_and_deliver()


_OPERATIONS: Final[dict[int, Callable[[Multi, bytes, int, int, int, int], Outcome]]] = {
    CommandKind.CREATE: Multi._create,
    CommandKind.DELETE: Multi._delete,
    CommandKind.SET_DATA: Multi._set_data,
    CommandKind.CHECK: Multi._check,
    CommandKind.RAISE_COUNTERS: Multi._raise_counters,
}


def _count(data: bytes, offset: int, end: int) -> int:
    """Return the number of a multi's operations in data[offset:end]."""
    count = 0
    while offset < end:
        offset += OPCODE.size
        offset += LENGTH_OF_COMMAND.unpack_from(data, offset + 1)[0]
        count += 1
    return count
