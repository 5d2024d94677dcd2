"""Proposes deltas for the log, and sends them to other members.

*Own deltas.* A process proposes its own deltas as soon as there is a leader. Without a leader, it sends them to the
members that it reaches.

*Deltas of other processes.* Members pass on their copies until the log has merged them. A process that has ended can no
longer propose its deltas, so the leader does. Any member may have writes that all other members lack: the disk of the
ended process may be lost or restored from a copy, and a transfer may have been interrupted. The leader therefore waits
until it has read the whole copy of each member.

*Transfer.* Each process numbers the changes of its copy of a delta (`UnmergedDelta`). A message contains changes, the
sender's latest position in each copy, and the positions up to which the sender has read the receiver's copies. Changes
are repeated until they are acknowledged in that way, so lost messages do no harm. This is the anti-entropy algorithm of
Almeida et al., "Delta state replicated data types" (arXiv:1603.01529). A long message may still be on a slow link, so
no changes follow it until the receiver has answered that message or a later message.

*Hand-over.* Before a policy ends or this member is removed, the member states in the log that it has nothing left to
merge (`coord.core.state.subtrees.merging`).
"""

import itertools
from collections import defaultdict
from dataclasses import dataclass, field, replace
from math import inf
from typing import Annotated, Final

from coord.core.features.crdt.deltas import DeltaStore
from coord.core.limits import Limit
from coord.core.raft import MalformedMessage, MemberId
from coord.core.replica.context import ReplicaContext
from coord.core.replica.messages import Deltas
from coord.core.replica.subsystem import Subsystem
from coord.core.state.log import command_bodies as bodies
from coord.core.state.log import commands
from coord.core.state.subtrees.crdt.delta import DeltaId, DeltaPart, encode
from coord.core.state.subtrees.merging import HandOver
from coord.core.status import ServerStatus
from coord_protocol.paths import is_valid_path

INTERVAL: Final = 0.2
"""Seconds between two messages to the same member. The parts of a long delta follow each other without a pause."""

MERGED: Final = (1 << 62) - 1
"""The value that a member acknowledges instead of a position if the log contains the delta."""

MAX_PART_CHANGES: Final[Annotated[int, Limit(smallest=2)]] = 300
MAX_PART_BYTES: Final[Annotated[int, Limit(is_scaled=True)]] = 256 * 1024
"""Number and size of the changes at which a message ends, so that the receiver takes a few milliseconds for it."""

LONG_BYTES: Final = 4096
"""Size of a message's changes above which no changes follow until the receiver has answered. Otherwise repetitions
would pile up on a slow link. Shorter messages take at most a sixth of a link with 1 Mbit/s."""


@dataclass(slots=True)
class _Peer:
    """State of the transfers between this process and the process of another member."""

    writer: str = ""
    """Name of the other process. Positions are valid only for one process."""
    positions: dict[DeltaId, int] = field(default_factory=dict)
    """Latest position in each copy of the other process, according to its latest message."""
    received: dict[DeltaId, int] = field(default_factory=dict)
    """Position up to which this process has read each copy of the other process."""
    acknowledged: dict[DeltaId, int] = field(default_factory=dict)
    """Position up to which the other process has read each copy of this process, or `MERGED`."""
    unfinished: DeltaPart | None = None
    """The latest part that was sent to the other process, if more changes follow."""
    received_number: int = 0
    """Number of the latest message of the other process."""
    awaited_number: int = 0
    """Number of the long message that the other process has not answered yet; 0 for none."""

    def is_read(self, id_: DeltaId) -> bool:
        """Return whether the process has reported a copy of a delta, and this process has all changes of that copy."""
        return id_ in self.positions and self.received.get(id_, 0) >= self.positions[id_]


class Exchange(Subsystem):
    """Decides in each tick which deltas this member proposes, and which changes it sends to each other member."""

    def __init__(self, context: ReplicaContext, store: DeltaStore) -> None:
        self._raft = context.raft
        self._machine = context.machine
        self._command_queue = context.command_queue
        self._outbox = context.outbox
        self._store = store
        self._peers: defaultdict[MemberId, _Peer] = defaultdict(_Peer)
        self._numbers = itertools.count(1)
        """Numbers for the messages of this process."""
        self._next_receivers: set[MemberId] = set()
        """Members that get a message in the next `tick`, because they wait for an answer or for the next part."""
        self._proposed: dict[DeltaId, int] = {}
        """Term in which this leader has proposed each delta of an ended process. A delta is proposed once in a term,
        and again in a later term, because an election may have discarded the command."""
        self._hand_over = HandOver()
        """Latest hand-over of this process."""
        self._hand_over_token: int | None = None
        """Token of the write to the disk that the hand-over waits for; None if it is proposed."""
        self._due_at = inf
        """Time of the next regular messages; infinity while there is nothing to exchange."""
        self.message_handlers = {Deltas: self._on_deltas}

    def next_deadline(self) -> float:
        return self._due_at

    def tick(self, now: float) -> None:
        is_rebuilding = self._store.continue_rebuilding()
        if self._store.is_ready():
            self._exchange(now)
        else:
            self._due_at = now if is_rebuilding else inf

        # Keep the timer running only while there is something to exchange.
        if not self._store.unmerged and self._hand_over_token is None:
            self._due_at = inf
        elif self._due_at == inf:
            self._due_at = now + INTERVAL

    def on_installed(self) -> None:
        self._store.on_new_state()

    def report(self, status: ServerStatus) -> ServerStatus:
        """Add the numbers of unmerged entries."""
        count = self._store.count_entries
        subtrees = tuple(replace(subtree, unmerged=count(subtree.path)) for subtree in status.subtrees)
        return replace(status, subtrees=subtrees, unmerged=count())

    def _exchange(self, now: float) -> None:
        """Propose the commands, and send the messages, that are due."""
        own = self._store.seal() if self._raft.leader is not None else None
        proposals = [commands.encode(bodies.Merge(own))] if own is not None else []
        proposals += self._advance_hand_over()

        receivers = self._next_receivers
        self._next_receivers = set()
        if now >= self._due_at:
            self._due_at = now + INTERVAL
            self._store.show_hidden()
            if self._list_shared_deltas():
                receivers.update(self._other_members())
            if self._raft.is_leader:
                proposals += self._take_orphan_merges()

        for proposal in proposals:
            self._command_queue.add(proposal)
        for member in sorted(receivers):
            self._outbox.send(member, self._build_message(member))

    def _on_deltas(self, sender: MemberId, message: Deltas) -> None:
        """Store the changes and positions in a message, and decide whether to answer it early. Raises
        `MalformedMessage`."""
        for part in message.parts:
            if not all(map(is_valid_path, part.changes.entries)):
                raise MalformedMessage("a delta for a znode whose path is invalid")

        # Record the sender's progress. Its acknowledgements count only if they are meant for this process.
        peer = self._update_peer(sender, message.writer)
        peer.positions = dict(message.positions)
        peer.received = {id_: position for id_, position in peer.received.items() if id_ in peer.positions}
        peer.acknowledged = dict(message.acknowledged) if message.receiver == self._store.own.writer else {}
        peer.received_number = message.number
        if message.receiver == self._store.own.writer and message.answered >= peer.awaited_number:
            peer.awaited_number = 0

        # Store the parts that continue a copy without a gap.
        for part in message.parts:
            id_ = part.changes.id
            if id_.writer == self._store.own.writer or self._machine.merging.has(id_):
                continue
            if part.after <= peer.received.get(id_, 0) < part.last:
                self._store.add(part.changes)
                peer.received[id_] = part.last
                if not peer.is_read(id_):
                    self._next_receivers.add(sender)

        # Answer in the next tick if the sender needs an acknowledgement, or is ready for the next part.
        if peer.positions and not self._list_shared_deltas():  # otherwise the sender gets the regular message
            self._next_receivers.add(sender)
        sent = peer.unfinished
        if sent is not None and peer.acknowledged.get(sent.changes.id, 0) >= sent.last:
            self._next_receivers.add(sender)

    def _update_peer(self, member: MemberId, writer: str) -> _Peer:
        """Return the state of the transfers with a member's process. Begin again if that process is new."""
        if self._peers[member].writer != writer:
            # An earlier process of that member may have sent more changes to other members after their last reports,
            # also if it has never sent a message to this member.
            for peer in self._peers.values():
                peer.positions.clear()
            self._peers[member] = _Peer(writer)
        return self._peers[member]

    def _other_members(self) -> list[MemberId]:
        return [member for member in self._raft.configuration.members if member != self._raft.member]

    def _list_shared_deltas(self) -> list[DeltaId]:
        """Return the deltas that other members get from this member, the earlier deltas of a process first."""
        has_no_leader = self._raft.leader is None
        own = self._store.own
        return sorted(id_ for id_ in self._store.unmerged if has_no_leader or id_.writer != own.writer)

    def _build_message(self, member: MemberId) -> Deltas:
        peer = self._peers[member]
        shared = self._list_shared_deltas()
        is_merged = self._machine.merging.has
        number = next(self._numbers)
        parts = [] if peer.awaited_number else self._take_parts(peer, shared, number)
        positions = [(id_, self._store.unmerged[id_].position) for id_ in shared]
        acknowledged = [(id_, MERGED if is_merged(id_) else peer.received.get(id_, 0)) for id_ in peer.positions]
        return Deltas(self._store.own.writer, parts, positions, peer.writer, acknowledged, number, peer.received_number)

    def _take_parts(self, peer: _Peer, shared: list[DeltaId], number: int) -> list[DeltaPart]:
        """Return as many of the changes that `peer` lacks as fit into message `number`.

        Records in `peer` whether more changes follow, and whether they must wait for the answer to this message.
        """
        parts: list[DeltaPart] = []
        count = size = 0
        peer.unfinished = None

        for id_ in shared:
            unmerged = self._store.unmerged[id_]
            after = peer.acknowledged.get(id_, 0)
            if after < unmerged.position and id_.writer != peer.writer:
                part = unmerged.part(after, MAX_PART_CHANGES - count, MAX_PART_BYTES - size)
                assert after == part.after < part.last, "a part continues at the position that the member has read"
                parts.append(part)
                count += len(part.changes.entries)
                count += sum(len(additions.unacknowledged) for additions in part.changes.additions.values())
                size += len(encode(part))
                if part.last < unmerged.position or count >= MAX_PART_CHANGES or size >= MAX_PART_BYTES:
                    peer.unfinished = part
                    break

        if size >= LONG_BYTES:
            peer.awaited_number = number
        return parts

    def _take_orphan_merges(self) -> list[bytes]:
        """Return the commands that merge the deltas of ended processes, if this member has read all their copies.

        Each delta is returned only once per term.
        """
        assert self._raft.is_leader, "the leader admits the deltas of other members only from itself"
        term = self._raft.term
        unmerged = self._store.unmerged
        self._proposed = {id_: term for id_, earlier in self._proposed.items() if earlier == term and id_ in unmerged}

        peers = [self._peers[member] for member in self._other_members()]
        running = {self._store.own.writer, *(peer.writer for peer in peers)}
        proposals: list[bytes] = []
        for id_ in sorted(unmerged.keys() - self._proposed.keys()):
            # Each member has reported the delta, and no reporting process has written it, so its writer has ended.
            if all(peer.is_read(id_) for peer in peers) and id_.writer not in running:
                self._proposed[id_] = term
                proposals.append(commands.encode(bodies.Merge(unmerged[id_].delta)))
        return proposals

    def _advance_hand_over(self) -> list[bytes]:
        """Begin a hand-over if one is due. Return its command as soon as the disk has the state that it refers to:
        after a restart, this member must not accept writes in an older state."""
        if self._hand_over_token is not None:
            if not self._raft.is_saved(self._hand_over_token):
                return []
            self._hand_over_token = None
            return [commands.encode(bodies.WritesHandedOver(self._raft.member, *self._hand_over))]

        # A hand-over is due if a policy was closed, or this member's removal was requested, since the last one.
        machine = self._machine
        store = self._store
        policies = machine.indexes.policies
        if policies is None or not policies.types:
            return []
        leaves_at = machine.members.leaves_at(self._raft.member)
        if policies.latest_close <= self._hand_over.applied_index and leaves_at in (0, self._hand_over.leaves_at):
            return []

        # The log must first merge the affected writes.
        if store.unmerged and (leaves_at or any(map(store.count_entries, policies.closed))):
            return []

        # Begin the hand-over. A later call returns its command.
        assert machine.applied_index >= self._hand_over.applied_index, "a hand-over covers all earlier hand-overs"
        self._hand_over = HandOver(machine.applied_index, leaves_at)
        store.store_commit_index()
        self._hand_over_token = self._raft.unsaved_token()
        return []
