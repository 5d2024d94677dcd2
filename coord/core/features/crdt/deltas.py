"""The deltas that the log does not contain yet: this process's own deltas, and copies of other processes' deltas."""

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from operator import itemgetter
from struct import Struct
from typing import Annotated, Final, NamedTuple

import msgspec

from coord.core.features.crdt.view import DeltaView
from coord.core.features.notifier import Notifier
from coord.core.limits import Limit
from coord.core.raft.log import COMMITTED
from coord.core.replica.context import ReplicaContext
from coord.core.state.machine import Machine
from coord.core.state.outcomes import STEP
from coord.core.state.subtrees.crdt.delta import (
    MAX_ADDITIONS,
    MAX_DELTA_BYTES,
    MAX_ENTRIES,
    MAX_UNACKNOWLEDGED,
    VERSION_BITS,
    Addition,
    Additions,
    Delta,
    DeltaChanges,
    DeltaId,
    DeltaPart,
    encode,
)
from coord.core.state.subtrees.crdt.entries import ENTRY_OF, Entry, Unsupported, Write
from coord.core.state.subtrees.merging import MergeListener
from coord_protocol.policies import DataType, subtrees_containing
from coord_protocol.records import EventType

MAX_UNACKNOWLEDGED_CHARACTERS: Final[Annotated[int, Limit(is_scaled=True)]] = 256 * 1024
"""Limit for the total path length of one client's unacknowledged additions. Each addition stores the whole list
again."""

MAX_REBUILT: Final[Annotated[int, Limit(smallest=2)]] = 200
"""Number of small entries that one turn adds to a new view: about 5 ms of work."""

_KEY: Final = Struct(">cIQQ")
"""Start of each key under which a delta is stored on the disk: `_KIND`, and the id of the delta. The path of an entry,
or the id of a client, follows."""

_KIND: Final = b"m"

_CLIENT: Final = b"\0"
"""Precedes the id of a client in a key; paths begin with a slash."""

_decode_entry: Final = msgspec.msgpack.Decoder(tuple[int, Entry]).decode
_decode_additions: Final = msgspec.msgpack.Decoder(Additions).decode

type _Name = str | tuple[bytes, int]
"""Identifies one change within a delta: an entry by its path, or an addition by its client and number."""


class AdditionId(NamedTuple):
    """Identity of an addition, so that it counts once if the client sends it again."""

    client: bytes
    number: int
    first: int
    """The client has the replies to all additions with lower numbers."""


@dataclass(slots=True)
class UnmergedDelta:
    """This process's copy of a delta, and the list of the changes of that copy, which other members read in parts.

    A *position* numbers the changes in the order in which this process took them. It means nothing for other copies: a
    copy whose transfer was interrupted can have a late write and lack an early write.
    """

    delta: Delta
    version: int = 0
    """Highest version of an entry. For a delta of this process, this is the number of its writes."""
    versions: dict[str, int] = field(default_factory=dict)
    """Version of each entry."""
    position: int = 0
    """Position of the latest change."""
    positions: dict[_Name, int] = field(default_factory=dict)
    """Position of the latest change of each entry, and of each unacknowledged addition."""
    counts: Counter[str] = field(default_factory=Counter)
    """Number of entries in each subtree that can have a policy. A hand-over must know whether a subtree still has
    unmerged writes, without a scan of all entries."""
    _changes: list[tuple[int, _Name]] = field(default_factory=list)
    """The changes in the order of their positions, so that `part` finds the changes after a position by a binary
    search. An item is outdated if `positions` has a later position for its name."""
    _clients_awaiting_entry: dict[str, set[bytes]] = field(default_factory=dict)
    """For each path, the clients with an addition that has arrived before the counter's entry that contains it. Their
    additions are examined again when that entry arrives, or a repeated addition could count twice."""

    def take(self, changes: DeltaChanges) -> DeltaChanges:
        """Merge `changes` into this copy. Return the entries that were new, and the record of each client whose
        counted additions (`Delta.counted`) may have changed."""
        assert changes.id == self.delta.id, "changes belong to one delta"
        delta = self.delta
        added = DeltaChanges(changes.id, {}, {})
        names: list[tuple[int, _Name]] = []  # additions first, so that each stays before the entry of the same write

        # Merge each client's additions, and forget those that the client has acknowledged.
        for client, additions in changes.additions.items():
            old = delta.additions.get(client) or Additions(0, {})
            new = old.joined(additions)
            if new != old:
                delta.additions[client] = added.additions[client] = new
                for number in old.unacknowledged.keys() - new.unacknowledged.keys():
                    del self.positions[client, number]
                names += [
                    (addition.version, (client, number))
                    for number, addition in new.unacknowledged.items()
                    if number not in old.unacknowledged
                ]

        # Keep the newer version of each entry.
        for path, (version, entry) in changes.entries.items():
            if version > self.versions.get(path, 0):
                if path not in delta.entries:
                    self.counts.update(subtrees_containing(path))
                delta.entries[path] = entry
                self.versions[path] = version
                added.entries[path] = (version, entry)
                self.version = max(self.version, version)
                names.append((version, path))
                added.additions.update(
                    {client: delta.additions[client] for client in self._clients_awaiting_entry.pop(path, ())}
                )

        # Remember the additions whose entries have not arrived yet.
        for client, additions in added.additions.items():
            for addition in additions.unacknowledged.values():
                if addition.version > self.versions.get(addition.path, 0):
                    self._clients_awaiting_entry.setdefault(addition.path, set()).add(client)

        self._assign_positions([name for _, name in sorted(names, key=itemgetter(0))])
        return added

    def _assign_positions(self, names: list[_Name]) -> None:
        """Give each change the next position, and compact `_changes` once more than half of it is outdated."""
        for name in names:
            self.position = self.positions[name] = self.position + 1
            self._changes.append((self.position, name))
        if len(self._changes) > 2 * len(self.positions):
            self._changes = [
                (position, name) for position, name in self._changes if self.positions.get(name) == position
            ]

    def part(self, after: int, max_changes: int, max_bytes: int) -> DeltaPart:
        """Return the oldest changes after a position. An addition is never in a later part than its entry, so the
        receiver can always recognize an addition that it has twice.

        Outdated items of the list count towards `max_changes`, so a part can be empty.
        """
        assert after < self.position, "a part is requested only if the receiver lacks a change"
        assert max_changes > 0, "each part makes progress"

        changes = DeltaChanges(self.delta.id, {}, {})
        size = 0
        start = bisect_right(self._changes, after, key=itemgetter(0))
        for count, (position, name) in enumerate(self._changes[start : start + max_changes + 1]):
            if count == max_changes or size >= max_bytes:
                return DeltaPart(after, position - 1, changes)
            if self.positions.get(name) != position:
                continue
            if isinstance(name, str):
                changes.entries[name] = self.versions[name], self.delta.entries[name]
                size += len(name) + len(encode(changes.entries[name]))
            else:
                client, number = name
                known = self.delta.additions[client]
                included = changes.additions.setdefault(client, Additions(known.first, {}))
                included.unacknowledged[number] = known.unacknowledged[number]
                size += len(known.unacknowledged[number].path)
        return DeltaPart(after, self.position, changes)


class DeltaStore(MergeListener):
    """The unmerged deltas of this member, in memory and on its disk, and the view that shows them to clients."""

    def __init__(self, context: ReplicaContext, notifier: Notifier, values: dict[bytes, bytes]) -> None:
        """`values` are the values that this member has stored on its disk, beside the log."""
        self._machine = machine = context.machine
        self._notifier = notifier
        self._log = context.raft.log
        self._schedule = context.schedule
        own = DeltaId.first(context.raft.member, context.command_queue.incarnation, context.environment.entropy(8))
        self.own_writer = own.writer
        self.own = own
        """Id of the delta to which writes are added."""
        self._own_bytes = 0
        """Approximate encoded length of this process's current delta."""
        self.unmerged: dict[DeltaId, UnmergedDelta] = {}
        self.view = DeltaView(machine)
        """The tree as clients see it. It is complete if `is_ready`."""
        self._repeated: dict[bytes, list[Addition]] = {}
        """The additions of each client that the view subtracts, because another delta or the tree has them, too."""
        self._stored_index = int.from_bytes(values.get(COMMITTED, b""))
        """Commit index that the disk had at the start. No CRDT request is served until the log is applied up to it."""
        self._has_replayed = False
        self._rebuilding: Iterator[int] | None = None
        """Remaining steps of `_show_all`."""
        self.stored_changes = 0
        """Number of times that this process has given changes of a delta to its disk."""
        for changes in _stored_deltas(values):
            self.unmerged[changes.id] = UnmergedDelta(Delta(changes.id))
            self.unmerged[changes.id].take(changes)
        machine.merging.listener = self

    def is_ready(self) -> bool:
        """Return whether the state is as recent as before the restart, and the view shows all deltas on top of it.

        The first call after the log is replayed begins to rebuild the view, which can fire watches.
        """
        if not self._has_replayed and self._machine.applied_index >= self._stored_index:
            self.on_new_state()
        return self._has_replayed and self._rebuilding is None

    def on_new_state(self) -> None:
        """Drop the deltas that a loaded state contains, and begin to show the other deltas on top of that state."""
        self._has_replayed = self._machine.applied_index >= self._stored_index
        for id_ in [id_ for id_ in self.unmerged if self._machine.merging.has(id_)]:
            self._drop(id_)
        self.view = DeltaView(self._machine)
        self._repeated = {}
        self._rebuilding = self._show_all()
        self.continue_rebuilding()

    def continue_rebuilding(self) -> bool:
        """Add more entries to a view that is being rebuilt. Return whether entries are left."""
        work = 0
        for cost in self._rebuilding or ():
            work += cost
            if work >= MAX_REBUILT:
                return True
        self._rebuilding = None
        return False

    def _show_all(self) -> Iterator[int]:
        """Add all deltas to the view, and yield the cost of each step. Deltas may grow or be merged between steps."""
        for id_, unmerged in list(self.unmerged.items()):
            for client in list(unmerged.delta.additions):
                self._deduplicate_additions(client)
                yield 1 + len(unmerged.delta.additions[client].unacknowledged) // STEP
            for path in list(unmerged.delta.entries):
                if id_ not in self.unmerged:
                    break
                self.view.put(id_, path, unmerged.delta.entries[path])
                self._fire_created(self.view.refresh(path))
                self._notifier.finish()
                yield self.view.work_for(path)

    def count_entries(self, subtree: str = "") -> int:
        """Return the number of unmerged entries in a subtree with a policy, or in all subtrees."""
        if subtree:
            return sum(unmerged.counts[subtree] for unmerged in self.unmerged.values())
        return sum(len(unmerged.delta.entries) for unmerged in self.unmerged.values())

    # Writes of clients

    def is_repeated(self, addition: AdditionId) -> bool:
        """Return whether the tree or a delta contains this addition, or the client has confirmed its reply."""
        client, number, _ = addition
        merged = self._machine.merging.additions
        if merged.has(client, number) or number < merged.first(client):
            return True

        for unmerged in self.unmerged.values():
            additions = unmerged.delta.additions.get(client)
            if additions is None:
                continue
            if number < additions.first:
                return True
            if number in additions.unacknowledged and number in dict(unmerged.delta.counted(client)):
                return True
        return False

    def prepare(
        self, path: str, type_: DataType, data: bytes, seen: dict[str, int], addition: AdditionId | None
    ) -> DeltaChanges:
        """Return how a write would change this process's delta, without applying it. Raises `Unsupported`."""
        assert self._rebuilding is None, "a write is checked against the complete view"
        own = self.unmerged.get(self.own) or UnmergedDelta(Delta(self.own))
        before = own.delta.entries.get(path)
        version = own.version + 1
        if before is None and len(own.delta.entries) >= MAX_ENTRIES:
            raise Unsupported(
                f"this server has unmerged writes to {MAX_ENTRIES} znodes, and accepts writes only to these znodes:"
                " try again when it has a quorum"
            )
        if version >> VERSION_BITS:
            raise Unsupported(f"the log has not merged the last {own.version} writes yet: try again later")

        entry = ENTRY_OF[type_].after(before, Write(data, self.own.writer, self.own.serial(version), seen))
        entry = msgspec.structs.replace(entry, acl_bytes=self.view.acl_bytes(path))

        additions = {}
        if addition is not None:
            client, number, first = addition
            if not 0 <= first <= number < min(first + MAX_UNACKNOWLEDGED, 1 << 62):
                raise Unsupported(f"a client may have up to {MAX_UNACKNOWLEDGED} additions without a reply")
            additions[client] = Additions(first, {number: Addition(path, int(data), entry.writes, version)})
        return DeltaChanges(self.own, {path: (version, entry)}, additions)

    def accept(self, changes: DeltaChanges) -> None:
        """Apply a change from `prepare`. Raises `Unsupported` if this process's delta would exceed a limit."""
        assert changes.id == self.own, "a delta does not change after it was proposed"
        own = self.unmerged.get(self.own) or UnmergedDelta(Delta(self.own))
        delta = own.delta
        addition_count = len(own.positions) - len(own.delta.entries)

        # Add up how many bytes the encoded delta would grow, and check the limits on additions.
        growth = 0
        for path, (version, entry) in changes.entries.items():
            assert version == own.version + 1, "no other write was accepted since `prepare`"
            before = delta.entries.get(path)
            growth += len(encode((path, entry))) - (0 if before is None else len(encode((path, before))))
        for client, additions in changes.additions.items():
            old = delta.additions.get(client)
            new = additions if old is None else old.joined(additions)
            if sum(len(addition.path) for addition in new.unacknowledged.values()) > MAX_UNACKNOWLEDGED_CHARACTERS:
                raise Unsupported(
                    f"{len(new.unacknowledged)} additions of this client to long paths have no reply: wait for them"
                )
            old_count = 0 if old is None else len(old.unacknowledged)
            if len(new.unacknowledged) > old_count and addition_count >= MAX_ADDITIONS:
                raise Unsupported(f"the log has not merged the last {MAX_ADDITIONS} additions yet: try again later")
            growth += len(encode((client, new))) - (0 if old is None else len(encode((client, old))))

        if self._own_bytes and self._own_bytes + growth > MAX_DELTA_BYTES:
            raise Unsupported(f"the log has not merged the last {MAX_DELTA_BYTES} bytes yet: try again later")
        self._own_bytes += growth
        self.add(changes)

    # Deltas of all processes

    def add(self, changes: DeltaChanges) -> None:
        """Store and show what is new among these changes of a delta, and notify the clients that watch its znodes."""
        assert not self._machine.merging.has(changes.id), "a merged delta is not shown again"
        added = self._take(changes)
        if added.id not in self.unmerged or not (added.entries or added.additions):
            return

        key = _KEY.pack(_KIND, *added.id)
        values = {key + path.encode(): encode(entry) for path, entry in added.entries.items()}
        values |= {key + _CLIENT + client: encode(additions) for client, additions in added.additions.items()}
        # Copies are urgent, too: the reply to a repeated addition relies on them.
        self._log.keep(values, is_urgent=True)
        self.stored_changes += 1
        self._show(added.entries)
        self._schedule.wake()  # the exchange may have work now

    def show_hidden(self) -> None:
        """Show entries that have arrived before this member knew their policy."""
        self._show(self.view.recheck_hidden())

    def _show(self, paths: Iterable[str]) -> None:
        """Show the entries of znodes, and fire their watches."""
        view = self.view
        for path in paths:
            created = view.refresh(path)
            self._fire_created(created)
            if not created and self._notifier.has_watchers and view.exists(path):
                self._notifier.fire(EventType.DATA_CHANGED, path, view.acl_of(path))
        self._notifier.finish()

    def store_commit_index(self) -> None:
        """Store the commit index with the next write to the disk, so that a restart replays the log up to there."""
        # The log replaces this value by the commit index of that write, which is no lower.
        self._log.keep({COMMITTED: self._machine.applied_index.to_bytes(8)}, is_urgent=True)

    def seal(self) -> Delta | None:
        """Return this process's delta for the log, and begin the next delta.

        Returns None if there is nothing to merge, or if the previous delta is not merged yet. The current delta then
        keeps collecting writes.
        """
        own = self.own
        if own not in self.unmerged or own._replace(number=own.number - 1) in self.unmerged:
            return None
        self.own = own._replace(number=own.number + 1)
        self._own_bytes = 0
        return self.unmerged[own].delta

    def _take(self, changes: DeltaChanges) -> DeltaChanges:
        """Add changes to the copy of their delta and to the view. Return what `UnmergedDelta.take` returns."""
        unmerged = self.unmerged.get(changes.id) or UnmergedDelta(Delta(changes.id))
        added = unmerged.take(changes)
        if unmerged.position:
            self.unmerged[changes.id] = unmerged
        for path, (_, entry) in added.entries.items():
            self.view.put(added.id, path, entry)
        for client in added.additions:
            if added.id != self.own or client in self._repeated:  # `is_repeated` has checked local additions
                self._deduplicate_additions(client)
        return added

    def _deduplicate_additions(self, client: bytes) -> None:
        """Make the view count each addition of a client once, as the log will."""
        # Undo the previous corrections.
        for addition in self._repeated.pop(client, ()):
            self.view.count_repeated(addition.path, -addition.change)

        # Subtract each addition that the tree or an earlier delta also contains.
        numbers: set[int] = set()
        for unmerged in self.unmerged.values():
            for number, addition in unmerged.delta.counted(client):
                if number in numbers or self._machine.merging.additions.has(client, number):
                    self._repeated.setdefault(client, []).append(addition)
                    self.view.count_repeated(addition.path, addition.change)
                numbers.add(number)

    def _fire_created(self, paths: list[str]) -> None:
        """Notify the clients that watch these new znodes or their parents."""
        if self._notifier.has_watchers:
            for path in paths:
                self._notifier.fire(EventType.CREATED, path, self.view.acl_of(path))

    def on_merged(self, merged: Delta) -> Iterator[None]:
        """Drop the copy of a delta that the tree now contains, in steps. The copy may have other entries."""
        assert self._machine.merging.has(merged.id), "`on_merged` is called after the tree has merged the delta"
        copy = self._drop(merged.id) if merged.id in self.unmerged else Delta(merged.id)
        if not copy.entries and not self.unmerged and not self._repeated:
            return

        work = 0
        for client in merged.additions | copy.additions:
            self._deduplicate_additions(client)
            work += 1
            if work % STEP == 0:
                yield
        for path in merged.entries | copy.entries:
            self.view.remove(merged.id, path)
            self.view.refresh_merged(path)
            work += self.view.work_for(path)
            if work >= STEP:
                work = 0
                yield
        self._schedule.wake()  # the exchange may have work now

    def _drop(self, id_: DeltaId) -> Delta:
        assert self._machine.merging.has(id_), "a delta is kept until it is merged"
        self._log.keep({_KEY.pack(_KIND, *id_): b""}, is_urgent=False)
        return self.unmerged.pop(id_).delta


def _stored_deltas(values: dict[bytes, bytes]) -> list[DeltaChanges]:
    """Return the content of each delta among a member's stored values."""
    found: dict[DeltaId, DeltaChanges] = {}
    for key, value in values.items():
        if key.startswith(_KIND):
            id_ = DeltaId(*_KEY.unpack_from(key)[1:])
            name = key[_KEY.size :]
            changes = found.get(id_) or found.setdefault(id_, DeltaChanges(id_, {}, {}))
            if name.startswith(_CLIENT):
                changes.additions[name[1:]] = _decode_additions(value)
            else:
                changes.entries[name.decode()] = _decode_entry(value)
    return list(found.values())


def unmerged_paths(values: dict[bytes, bytes], machine: Machine) -> set[str]:
    """Return the znodes with writes that a member's disk contains and the state does not."""
    return {path for delta in _stored_deltas(values) if not machine.merging.has(delta.id) for path in delta.entries}
