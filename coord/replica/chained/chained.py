"""Connects the chain with a server's turns, its disk and the leader."""

import struct
from collections.abc import Callable
from math import inf
from typing import Final

from msgspec.structs import replace

from coord.chain.arrangement import Arrangement
from coord.chain.member import ChainMember, Phase
from coord.chain.messages import (
    NONE,
    Chain,
    ChainMessage,
    Down,
    Enter,
    Granted,
    Process,
    Renew,
    Write,
    encode,
)
from coord.raft import MalformedMessage, MemberId, Raft
from coord.raft.leader import Leader
from coord.replica.chained.data import MAX_BYTES, SESSION, ChainData
from coord.replica.command_queue import CommandQueue
from coord.replica.frontend.connection import Slot
from coord.replica.inputs import InChain, PeerMessage
from coord.tree import commands
from coord.tree.admission import Inadmissible, admit
from coord.tree.commands import CommandKind
from coord.tree.machine import Machine, Origin, Outcome
from coord.tree.watches import Watches
from coord_protocol.paths import is_valid_path

LEASE: Final = 4
"""Duration of a lease in election timeouts."""

GRANTS_FOR: Final = 1.5
"""Election timeouts after its last confirmation in which a leader grants leases. With the half of `LEASE` for which
they are used, and with clock drift, this is less than a later leader waits."""

RESEND_AFTER: Final = 0.5
"""Seconds after which writes that are not applied are sent to the head again."""

OnOutcome = Callable[[Slot, int, Outcome], None]
"""Answers a client's write: (slot, index, outcome)."""


class Chained:
    def __init__(
        self,
        raft: Raft,
        machine: Machine,
        watches: Watches,
        me: Process,
        values: dict[bytes, bytes],
        now: float,
    ) -> None:
        """`values`: what the member's disk contains."""
        self._raft = raft
        self._machine = machine
        self.data = ChainData(watches, values, self._is_chained)
        duration = LEASE * raft.config.election_timeout
        complete_in = NONE if raft.integrity else self.data.complete_in
        self.member = ChainMember(me, duration, self.data, complete_in, self.data.applied, self.data.updates)
        self._origin = Origin(MemberId(me.member), me.incarnation)
        self.queue = CommandQueue(MemberId(me.member), me.incarnation, MAX_BYTES)
        """Writes of our clients that are not applied yet."""
        self.on_outcome: OnOutcome = lambda slot, zxid, outcome: None
        self.on_request: Callable[[], None] = lambda: None
        """Called when a client's request needs a `turn`."""
        self.on_lost: Callable[[Slot], None] = lambda slot: None
        """Called if a client's write was applied by another member, and its outcome is unknown."""
        self._written: dict[int, Write] = {}
        """Paths of the writes in `queue`, by the number of their first command."""
        self._waiting_bytes = 0
        """Memory of the writes in `queue`."""
        self._entering: list[Write] = []
        """Writes that this process has received as the head, and has not numbered yet."""
        self._resend_at = now
        self._saving: list[tuple[int, int]] = []
        """(token, last update) of each write to the disk that is not confirmed."""
        self._arrangement: Arrangement | None = None
        self._term = 0
        self._proposed = Chain()
        """Last version that was proposed in this term."""
        self._outbox: list[tuple[MemberId, PeerMessage]] = []
        self.dirty = {path for update in self.data.updates for path in update.write.paths}
        """Znodes that updates may change which are not applied yet."""

    @property
    def is_active(self) -> bool:
        """Whether the cluster has chained subtrees, or a chain from before."""
        return self._machine.chain.version > 0 or self.has_subtrees

    @property
    def has_subtrees(self) -> bool:
        policies = self._machine.tree.policies
        return policies is not None and bool(policies.chained)

    @property
    def is_idle(self) -> bool:
        """Whether only a message, a deadline or `on_request` needs a `turn` at once. Clean reads need none."""
        return not (self.member.updates or self.queue.slots or self._saving or self._entering)

    def _is_chained(self, path: str) -> bool:
        policies = self._machine.tree.policies
        return policies is not None and policies.chain_root(path) is not None

    def is_clean(self, path: str) -> bool:
        """Return whether no update that is not applied here can change what a read of the znode shows."""
        return path not in self.dirty and path.rpartition("/")[0] not in self.dirty

    @property
    def has_room(self) -> bool:
        """Whether there is room for another write after those in `queue`."""
        return self.data.size + self._waiting_bytes < MAX_BYTES

    def next_deadline(self) -> float:
        if self._entering and any(write.zxid <= self._raft.commit_index for write in self._entering):
            return -inf  # this turn applies what they wait for
        return self.member.next_deadline()

    def on_message(self, sender: int, message: ChainMessage, now: float) -> None:
        """Handle a message of another member. Raises `MalformedMessage` if no correct member can have sent it."""
        if isinstance(message, Enter):
            for write in message.writes:
                _check(write, sender)
        elif isinstance(message, Down):
            for update in message.updates:
                if update.last - update.number + 1 != _check(update.write) or update.before >= update.number:
                    raise MalformedMessage(f"an update from {update.number} to {update.last} after {update.before}")
        if isinstance(message, Renew):
            if sender in self._raft.configuration.members:
                granted = self._grant(sender, message, now)
                if granted is not None:
                    self._outbox.append((MemberId(sender), InChain(granted)))
            return
        znodes, complete_in = self.data.machine.znodes, self.member.complete_in
        self._enter(self.member.on_message(sender, message, now))
        if self.data.machine.znodes is not znodes or self.member.complete_in != complete_in:
            self._saving.clear()  # those writes are of an earlier version, or of data that a copy has replaced
        if isinstance(message, Down):  # at once: it may have ended the wait for data, and a read may be next
            new = [update for update in message.updates if self.member.applied < update.last <= self.member.received]
            self.dirty.update(path for update in new for path in update.write.paths)

    def _enter(self, writes: list[Write]) -> None:
        """Keep writes for `_number`. Those without room are sent again later."""
        if writes and sum(len(write.block) for write in self._entering) < MAX_BYTES:
            self._entering += writes

    def _number(self) -> None:
        """Append the writes that have reached this head to the history."""
        machine = self._machine
        entering, self._entering = self._entering, []
        if not self.member.is_head:
            return
        for write in entering:
            if write.zxid > machine.applied_index:
                self._entering.append(write)
            else:
                block, count = _for_the_chain(write.block, machine), commands.block_head(write.block)[3]
                self.member.number(replace(write, block=block), count, machine.applied_index, machine.wall_ms)

    def record_loss(self) -> None:
        """Store that the disk has lost data. Also needed without a chain: the member may not know of it yet."""
        if self.member.complete_in != NONE or self.data.complete_in != NONE:
            self.member.lose_data()
            self._store()

    def turn(self, now: float) -> tuple[list[bytes], list[tuple[MemberId, PeerMessage]]]:
        """End a turn. Return blocks for this term's proposer, and messages for other members."""
        member, chain = self.member, self._machine.chain
        if chain.version > member.version:
            member.configure(chain)
            if member.is_head:
                self._saving.clear()  # those writes are of an earlier version
            self._resend_at = now
        self._send_writes(now)
        if self._entering:
            self._number()
        self._skip_applied()
        self._store()
        self._apply()
        for then in member.take_answered():
            then()
        messages = self._outbox
        self._outbox = []
        for to, message in member.finish_turn(self._raft.leader, now):
            if to == member.me.member:  # we are the leader
                assert isinstance(message, Renew)
                granted = self._grant(to, message, now)
                if granted is not None:
                    member.on_message(to, granted, now)
            else:
                messages.append((MemberId(to), InChain(message)))
        return self._arrange(now), messages

    def _send_writes(self, now: float) -> None:
        """Send the writes of our clients to the head: new ones, and after a while all that are not applied."""
        blocks = self.queue.seal()
        if self.member.phase is Phase.OUT or (not blocks and not self.queue.outstanding_bytes):
            return
        if now >= self._resend_at:
            blocks = self.queue.unapplied()
            self._resend_at = now + RESEND_AFTER
        writes = [self._write_of(block) for block in blocks]
        if self.member.is_head:
            self._enter(writes)
        elif writes:
            head = MemberId(self.member.order[0].member)
            if head != self.member.me.member:
                self._outbox.append((head, InChain(Enter(self.member.version, writes))))

    def _write_of(self, block: bytes) -> Write:
        """Return a block with the paths that its commands write to."""
        _, _, first, count = commands.block_head(block)
        parts = [self._written[number] for number in range(first, first + count)]
        roots = sorted({root for part in parts for root in part.roots})
        paths = sorted({path for part in parts for path in part.paths})
        return Write(block, roots, paths, parts[-1].zxid)

    def add(self, command: bytes, slot: Slot, roots: list[str], paths: list[str]) -> None:
        """Add a client's write. `on_outcome` is called when it is applied."""
        zxid = self._machine.applied_index
        self._written[self.queue.applied + len(self.queue.slots) + 1] = Write(b"", roots, paths, zxid)
        self.queue.add(command, slot)
        self._waiting_bytes += slot.weight
        self.on_request()

    def _skip_applied(self) -> None:
        """Drop our clients' writes that a copy of another member's data contains."""
        taken = self.data.machine.origins.get(self._origin.member)
        if taken is None or taken.incarnation != self._origin.incarnation:
            return
        while self.queue.slots and self.queue.applied < taken.last_seq:
            self.on_lost(self._take_applied())
        self.queue.trim()

    def _store(self) -> None:
        """Store what was received in this turn."""
        data = self.data
        unsaved = self.member.take_unsaved()
        if unsaved:
            data.add(unsaved)
            self.dirty.update(path for update in unsaved for path in update.write.paths)
        data.set_complete(self.member.complete_in)
        if data.changes:
            self._raft.log.keep(data.changes, is_urgent=True)
            data.changes = {}
            self._saving.append((self._raft.unsaved_token(), self.member.received))

    def saved(self) -> None:
        """Take over what the disk has confirmed."""
        while self._saving and self._raft.is_saved(self._saving[0][0]):
            self.member.saved(self._saving.pop(0)[1])

    def _apply(self) -> None:
        committed = self.member.take_committed()
        for update in committed:
            _, _, first, count = commands.block_head(update.write.block)
            # If data was lost on all disks, writes that were answered may be applied again.
            is_open = first + count - 1 > self.queue.applied
            self.data.apply(update, self._origin, self._answer if is_open else _ignore)
        if committed:
            self.queue.trim()
            self.dirty = {path for update in self.member.updates for path in update.write.paths}
            self.data.tidy_up(self.member.updates)

    def _answer(self, zxid: int, outcome: Outcome) -> None:
        self.on_outcome(self._take_applied(), zxid, outcome)

    def _take_applied(self) -> Slot:
        slot = self.queue.take_applied()
        del self._written[self.queue.applied]
        self._waiting_bytes -= slot.weight
        return slot

    def _grant(self, member: int, renew: Renew, now: float) -> Granted | None:
        role = self._raft.role
        if self._arrangement is None or not isinstance(role, Leader):
            return None
        if now - role.confirmed_at() > GRANTS_FOR * self._raft.config.election_timeout:
            return None
        return self._arrangement.on_renew(member, renew, max(self._machine.chain, self._proposed), now)

    def _arrange(self, now: float) -> list[bytes]:
        """Return the block with the next version of the chain, if this server leads and the chain must change."""
        raft, chain = self._raft, self._machine.chain
        self._machine.departures.chained = 0
        if not isinstance(raft.role, Leader) or self._machine.applied_index < raft.role.term_start:
            self._arrangement = None  # earlier leaders may have proposed a version that is not applied here yet
            return []
        if self._arrangement is None or self._term != raft.term:
            self._term, self._proposed = raft.term, Chain()
            self._arrangement = Arrangement(self.member.duration, now)
        members, desired = raft.configuration.members, self._machine.members.desired
        leaving = set(members).difference(desired.voters, desired.learners) if desired is not None else ()
        voters = raft.configuration.voters
        order = self._arrangement.next_order(chain, voters, members, leaving, now)
        if order is None and chain.order and chain.quorum != chain.next_version(chain.order, voters).quorum:
            order = chain.order
        if self._proposed.version == chain.version + 1:
            return []
        # The voters change only while the chain does not: its next version may lack a majority of the new voters.
        if order is None and desired is not None and self._arrangement.is_kept_by(chain, desired.voters):
            self._machine.departures.chained = desired.index
        if order is None or not raft.can_propose:
            return []
        self._proposed = chain.next_version(order, voters)
        command = commands.plain(CommandKind.ARRANGE, encode(self._proposed))
        # Not a command of this member: those are sent again in later terms, when a removed process may have a new
        # lease. Member 0 is the cluster itself; each of its blocks has a higher incarnation.
        return [commands.block(0, raft.term + self._proposed.version, 1, [command])]


def _for_the_chain(block: bytes, machine: Machine) -> bytes:
    """Give the commands the session of the chain's state machine.

    Those of a session that has ended or moved get none, and fail: they may have waited at a member that was cut off,
    and would replace newer data.
    """
    changed = bytearray(block)
    offset = commands.BLOCK_HEAD.size
    while offset < len(block):
        kind, length, session_id, epoch, *rest = commands.HEAD.unpack_from(block, offset)
        session = machine.leases.session(session_id)
        owner = SESSION if session is not None and session.epoch == epoch else 0
        commands.HEAD.pack_into(changed, offset, kind, length, owner, owner, *rest)
        offset += length
    return bytes(changed)


def _check(write: Write, sender: int | None = None) -> int:
    """Return the number of commands, which must be those of `sender`, if it is given. Raises `MalformedMessage`."""
    try:
        member, _, _, count = commands.block_head(write.block)
    except struct.error:
        member = count = 0
    try:
        _, reason = admit(write.block, member if sender is None else sender)
    except Inadmissible as error:
        raise MalformedMessage(str(error)) from error
    if reason or not all(map(is_valid_path, (*write.roots, *write.paths))):
        raise MalformedMessage(f"a write to the chain: {reason or 'an invalid path'}")
    return count


def _ignore(zxid: int, outcome: Outcome) -> None:
    """Ignore the outcome of a command."""
