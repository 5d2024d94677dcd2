"""Merge the deltas of members into the tree (`coord.core.state.subtrees.crdt`).

One log entry merges all znodes of a delta. A merge is never refused, because the clients already have their replies:
limits and quotas apply when a member accepts a write.

A new znode gets the ACL that its parent has at the merge, so that a restricted ACL also covers the writes of a member
that was partitioned. That ACL may be longer than the ACL for which the member has reserved memory (`acl_bytes` of the
entry). The merge checks the difference like a setACL. If the limits refuse the difference, the znode gets `CLOSED`.

A delta can only be merged while its subtrees have their policy, so a CRDT policy ends in three steps:

1. A client adds `writes=off` to the policy. Each member refuses further writes as soon as it has applied that.
2. Each member waits until the log contains all writes that it holds for the subtree, and then proposes a `HandOver`.
3. When all members have handed over, a client can delete or change the policy (`Policies.find_conflict`). The znodes
   already contain the data that clients read, so nothing is converted.

A member that is to be removed hands over all its subtrees in the same way.
"""

from collections import Counter
from collections.abc import Generator, Iterable
from typing import Final, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from coord.core.state.history.change_history import ChangeHistory
from coord.core.state.history.recorder import Recorder
from coord.core.state.outcomes import MAX_EVENTS_PER_STEP, STEP, Steps
from coord.core.state.sessions.leases import Leases
from coord.core.state.subtrees.crdt.delta import Delta, DeltaId, MergedAdditions, number_of
from coord.core.state.subtrees.crdt.entries import ENTRY_OF, Entry, Sum, Value
from coord.core.state.znodes.acl import CLOSED, Acl, count_acl_memory
from coord.core.state.znodes.tree import Tree
from coord.core.state.znodes.watches import Watches
from coord.core.state.znodes.znode import Znode, wrap32
from coord_protocol.paths import is_valid_path, parent_of
from coord_protocol.records import EventType

_BYTES_PER_WORK_UNIT: Final = 4096
"""Length of a register that takes as long to merge as one small znode."""


class HandOver(NamedTuple):
    """A member's statement that its writes to all closed subtrees (`writes=off`) are merged. If the member is leaving
    the cluster, the statement covers all CRDT subtrees."""

    applied_index: int = 0
    """The statement covers the subtrees that were closed at this index. The member accepts no write before it has
    applied this index, even after a restart."""
    leaves_at: int = 0
    """Index of the change that removes the member, if the statement covers all subtrees; otherwise 0."""


class MergeListener(Protocol):
    """Keeps deltas until they are merged."""

    own_writer: str
    """`DeltaId.writer` of this process. Merging its deltas fires no watches, because these watches fired when the
    process accepted the writes."""

    def on_merged(self, merged: Delta) -> Iterable[None]:
        """Return the steps that follow the merge of a delta."""


class Merging:
    """Merges deltas into the tree, and records in the replicated state exactly which deltas are merged."""

    def __init__(self) -> None:
        self.numbers: dict[str, tuple[int, ...]] = {}
        """Numbers of the merged deltas, by writer (`DeltaId.writer`). The first number in a row is the number up to
        which all of the writer's deltas are merged. The numbers of its later merged deltas follow.

        A writer is never forgotten: an old copy of a disk can bring back its deltas at any time, and only the writer's
        row shows whether they are merged. A row takes about 30 bytes in a snapshot.
        """
        self.additions = MergedAdditions()
        self.hand_overs: dict[int, HandOver] = {}
        """Latest hand-over by member."""
        self.listener: MergeListener | None = None
        """The unmerged deltas of this process, if it has any. Not replicated."""

    def has(self, id_: DeltaId) -> bool:
        """Return whether a delta is merged."""
        complete, *later = self.numbers.get(id_.writer, (0,))
        return id_.number <= complete or id_.number in later

    def contains(self, writer: str, serial: int) -> bool:
        """Return whether all writes of `writer` up to this serial number are merged."""
        return number_of(serial) <= self.numbers.get(writer, (0,))[0]

    def find_hand_over(self, member: int) -> HandOver:
        return self.hand_overs.get(member, HandOver())

    def handed_over(self, members: Iterable[int]) -> int:
        """Return the highest index that the hand-overs of all these members cover; 0 if `members` is empty."""
        indexes = [self.find_hand_over(member).applied_index for member in members]
        return min(indexes, default=0)

    def merge(
        self,
        tree: Tree,
        leases: Leases,
        watches: Watches,
        history: ChangeHistory,
        recorder: Recorder,
        delta: Delta,
        zxid: int,
    ) -> Steps:
        """Merge a delta into the tree, with pauses. A delta that is merged already has no effect."""
        if self.has(delta.id):
            return None
        self._mark_merged(delta.id)
        repeated_totals = yield from self._record_additions(delta)
        is_own = self.listener is not None and delta.id.writer == self.listener.own_writer

        work = 0
        for path, entry in delta.entries.items():
            # An entry that does not fit the subtree's policy is skipped. It comes from a member that could not hand
            # over: see coord/docs/guarantees/limits.md.
            if fits_policy(tree, path, entry) and is_valid_path(path):
                is_repeated = path in repeated_totals
                deduplicated = entry.without(repeated_totals[path]) if is_repeated and isinstance(entry, Sum) else entry
                old = tree.znodes.get(path)
                changes = self._merge_entry(tree, leases, path, deduplicated, zxid, recorder.time_ms)
                for event_type, changed_path in changes:
                    history.record(recorder.written(changed_path, zxid, tree.znodes[changed_path], old, None))
                    watches.wake_resuming(event_type, changed_path, zxid)
                # This process fired the watches for its own writes when it accepted them. They fire again only if the
                # merge has taken out a repeated addition.
                if watches.connections and (is_repeated or not is_own):
                    _fire(tree, watches, changes, deduplicated, zxid)

            work += work_for(tree.znodes.get(path))
            if work >= STEP or watches.events_since_pause > MAX_EVENTS_PER_STEP:
                work = 0
                yield from watches.pause_and_deliver()

        if self.listener is not None:
            yield from self.listener.on_merged(delta)
        return None

    def _mark_merged(self, id_: DeltaId) -> None:
        """Add a delta to its writer's row in `numbers`, and advance the row's first number as far as there is no
        gap."""
        complete, *later = self.numbers.get(id_.writer, (0,))
        assert id_.number > complete, "a new delta is not among the writer's completely merged deltas"
        later = sorted([*later, id_.number])
        while later and later[0] == complete + 1:
            complete = later.pop(0)
        self.numbers[id_.writer] = complete, *later
        assert self.has(id_), "a delta is merged once"

    def _record_additions(self, delta: Delta) -> Generator[None, None, Counter[str]]:
        """Record the additions of a delta as merged. Return, by path, the total of the additions that an earlier delta
        has contained too, because the client sent them again."""
        repeated = Counter[str]()
        work = 0
        for client, additions in delta.additions.items():
            numbers = []
            for number, addition in delta.counted(client):
                numbers.append(number)
                if self.additions.has(client, number):
                    repeated[addition.path] += addition.change
            self.additions.add(client, additions.first, numbers)
            work += 1 + len(numbers)
            if work >= STEP:
                work = 0
                yield
        return repeated

    def _merge_entry(
        self, tree: Tree, leases: Leases, path: str, entry: Entry, zxid: int, time_ms: int
    ) -> list[tuple[EventType, str]]:
        """Merge one entry. Return the type and the path of each change, parents first."""
        created = [] if path in tree.znodes else _create(tree, leases, path, entry.acl_bytes, zxid, time_ms)
        old = tree.znodes[path]
        assert not old.owner, "a CRDT subtree has no ephemeral znodes"
        data, siblings = entry.merge(Value(old.data, old.siblings), self.contains)
        version = wrap32(old.version + entry.writes)
        znode = replace(old, data=data, siblings=siblings, mzxid=zxid, mtime_ms=time_ms, version=version, body=None)
        tree.znodes[path] = znode
        tree.indexes.on_changed(path, old, znode)
        if created:
            return [(EventType.CREATED, created_path) for created_path in created]
        return [(EventType.DATA_CHANGED, path)]

    def encode(self) -> bytes:
        """Encode the replicated state for snapshots and digests."""
        return _encode((self.numbers, self.additions.table, self.hand_overs))

    def restore(self, encoded: bytes) -> None:
        """Replace the replicated state by the result of `encode`, from a snapshot."""
        self.numbers, self.additions.table, self.hand_overs = _decode(encoded)


def fits_policy(tree: Tree, path: str, entry: Entry) -> bool:
    """Return whether `path` is in a CRDT subtree whose data type matches the type of `entry`."""
    type_ = tree.indexes.policies.type_of(path) if tree.indexes.policies is not None else None
    return type_ is not None and ENTRY_OF[type_] is type(entry)


def work_for(znode: Znode | None) -> int:
    """Return the time that merging an entry into `znode` takes, in multiples of the time for a small znode."""
    if znode is None or znode.data is None:
        return 1
    return 1 + len(znode.data) // _BYTES_PER_WORK_UNIT


def new_znode(acl: Acl, zxid: int, time_ms: int) -> Znode:
    """Return a CRDT znode before its first write. Its version is -1, so that the first write makes it 0."""
    return replace(Znode.new(b"", acl, zxid, time_ms), version=-1)


def _create(tree: Tree, leases: Leases, path: str, acl_bytes: int, zxid: int, time_ms: int) -> list[str]:
    """Create a znode and its missing parents. Return their paths, parents first. `acl_bytes` is the memory that is
    reserved for the ACL of each of these znodes."""
    parent_path = parent_of(path)
    created = [] if parent_path in tree.znodes else _create(tree, leases, parent_path, acl_bytes, zxid, time_ms)
    parent = tree.znodes[parent_path]
    assert not parent.owner, "an ephemeral znode has no children"
    is_too_long = tree.refuses(path, leases.fixed_time_bytes, overhead_bytes=count_acl_memory(parent.acl) - acl_bytes)
    tree.add(path, new_znode(CLOSED if is_too_long else parent.acl, zxid, time_ms), parent_path, parent, zxid)
    return [*created, path]


def _fire(tree: Tree, watches: Watches, changes: list[tuple[EventType, str]], entry: Entry, zxid: int) -> None:
    """Fire the watches for the changes that `Merging._merge_entry` has made for `entry`."""
    last_type, last_path = changes[-1]
    znodes = tree.znodes
    if last_type is EventType.CREATED:
        for _, path in changes:
            watches.fire_created(path, parent_of(path), zxid, znodes[path].acl, znodes[parent_of(path)].acl)
    if last_type is EventType.DATA_CHANGED or entry.writes > 1:  # a create is one event, as in a plain subtree
        watches.fire_data_changed(last_path, zxid, znodes[last_path].acl)


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(
    tuple[dict[str, tuple[int, ...]], dict[bytes, tuple[int, bytes]], dict[int, HandOver]]
).decode
