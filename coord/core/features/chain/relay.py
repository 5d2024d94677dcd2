"""Sends entries with chain writes down the chain: the leader sends one copy, and each member passes it on.

Raft does not care which member carries an Append. A member gives a relayed Append to Raft as a message of the leader,
and acknowledges it directly to the leader. The relay is only a way of transport. The leader still sends the entries
itself in these cases:

* A relayed entry is not acknowledged in time. The relay then pauses, so that a cut link does not delay every write.
* The log gets any other write, or a linearizable read arrives. This way, plain requests never wait for a link of the
  chain, and chain writes that share a batch with plain writes are not relayed. A multi counts as its first operation.
* More entries are unacknowledged than Raft allows for one peer.
"""

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

from msgspec.structs import replace

from coord.core.raft import EntryBatch, Index, MalformedMessage, MemberId, Raft
from coord.core.raft.leader import Leader
from coord.core.raft.messages import Append
from coord.core.raft.progress import Progress, ProgressState
from coord.core.raft.types import BEFORE_FIRST, MAX_BATCHES, NO_ROUND
from coord.core.replica.messages import RelayedAppend
from coord.core.replica.reporting.events import Event, PeerRefused
from coord.core.replica.subsystem import Outbox
from coord.core.state.log import commands
from coord.core.state.log.command_bodies import KeepAlive
from coord.core.state.machine import Machine
from coord.core.state.subtrees.chain import LeaseRequest

PAUSE_AFTER_FAILURE: Final = 4
"""Election timeouts after a failure of the relay in which the leader sends all entries itself."""

SLOWEST_LINK: Final = 10_000_000
"""Bytes per second that each link of the chain is assumed to carry at least. The leader waits longer for a long relayed
Append, or it would take a slow transfer for a failed relay."""

_HEARTBEATS: Final = (KeepAlive, LeaseRequest)
"""Commands that each member sends several times a second. A short delay does not harm them."""


class _InFlight(NamedTuple):
    """A relayed Append that some members have not acknowledged yet."""

    last: Index
    route: list[Progress]
    size: int
    """Bytes of its entries."""
    sent_at: float
    timeout: float
    """Seconds that the members may take, after they have acknowledged the previous Append."""


class Relay:
    """One member's part in the relay: as the head, or as a member that passes entries on."""

    def __init__(self, raft: Raft, machine: Machine, outbox: Outbox, on_event: Callable[[Event], None]) -> None:
        self._raft = raft
        self._machine = machine
        self._outbox = outbox
        self._on_event = on_event
        self._received: list[tuple[MemberId, RelayedAppend]] = []
        self._in_flight: deque[_InFlight] = deque()
        self._oldest_since = 0.0
        """Time at which the first item of `_in_flight` became the oldest unacknowledged Append."""
        self._paused_until = -inf
        """End of the pause in relaying. The leader pauses when a relayed Append was late."""

    def receive(self, sender: MemberId, message: RelayedAppend) -> None:
        """Keep a message until the end of the turn. It may continue an Append that arrives from the leader in the same
        turn, and that is handled later."""
        self._received.append((sender, message))

    def has_messages(self) -> bool:
        """Return whether messages wait to be passed on, or to be acknowledged."""
        return bool(self._received or self._in_flight)

    def next_deadline(self) -> float:
        """Return the time at which the oldest unacknowledged message is late."""
        if not self._in_flight:
            return inf
        oldest = self._in_flight[0]
        # A slow link may let the queue grow although each message is in time. Keep-alives must not wait in it for long.
        return min(self._oldest_since + oldest.timeout, oldest.sent_at + self._raft.config.election_timeout)

    def tick(self, now: float) -> None:
        """Send the messages of this turn."""
        received = self._received
        self._received = []
        role = self._raft.role
        if isinstance(role, Leader):
            self._check_in_flight(role, now)
            self._send_new_entries(role, now)
            return
        self._in_flight.clear()
        for sender, message in received:
            self._pass_on(sender, message, now)

    # The head

    def _check_in_flight(self, leader: Leader, now: float) -> None:
        """Let Raft send the relayed entries itself if they are late, or if a plain read needs them."""
        in_flight = self._in_flight
        while in_flight and all(peer.match_index >= in_flight[0].last for peer in in_flight[0].route):
            in_flight.popleft()
            self._oldest_since = now
        if not in_flight:
            return

        is_late = now >= self.next_deadline()
        if is_late:
            self._paused_until = now + PAUSE_AFTER_FAILURE * self._raft.config.election_timeout
        if is_late or leader.reads.waiting:
            in_flight.clear()
            for peer in leader.progress.values():
                peer.relayed_index = BEFORE_FIRST

    def _send_new_entries(self, leader: Leader, now: float) -> None:
        """Send this turn's entries down the chain if they qualify. Otherwise Raft sends them as usual."""
        raft = self._raft
        batches = tuple(raft.log.unsaved)  # the entries that this turn has appended
        if not batches or now < self._paused_until or not self._can_relay(batches):
            return
        assert batches[-1].last == raft.last_index, "the unsaved entries reach to the end of the log"

        # Relaying saves nothing with a single receiver, and must stay within Raft's limits for one peer.
        previous = Index(batches[0].first - 1)
        route = self._route(leader, previous)
        size = sum(len(batch.data) for batch in batches)
        total_bytes = size + sum(earlier.size for earlier in self._in_flight)
        if len(route) <= 1 or total_bytes > raft.config.max_inflight_bytes or len(batches) > MAX_BATCHES:
            return

        # Keep Raft from sending these entries itself, and start their timeout.
        for peer in route:
            assert peer.match_index <= previous, "no peer has acknowledged the entries that this turn has appended"
            peer.relayed_index = raft.last_index
        timeout = raft.config.heartbeat_interval + sum((peer.round_trip or 0.0) + size / SLOWEST_LINK for peer in route)
        if not self._in_flight:
            self._oldest_since = now
        self._in_flight.append(_InFlight(raft.last_index, route, size, now, timeout))

        append = Append(raft.term, previous, raft.log.term_at(previous), raft.commit_index, leader.round, batches)
        successor, *rest = (peer.member for peer in route)
        assert raft.member not in (successor, *rest), "the route of a relayed Append does not contain the leader"
        self._outbox.send(successor, RelayedAppend(append, tuple(rest)))

    def _route(self, leader: Leader, previous: Index) -> list[Progress]:
        """Return the holders after the head that were sent all entries up to `previous`. Raft serves all other
        members directly."""
        peers = [leader.progress.get(MemberId(holder)) for holder in self._machine.chain.leases]
        replicating = [peer for peer in peers if peer is not None and peer.state is ProgressState.REPLICATING]
        return [peer for peer in replicating if previous in (peer.sent_index, peer.relayed_index)]

    def _can_relay(self, batches: tuple[EntryBatch, ...]) -> bool:
        """Return whether new entries contain only chain writes and heartbeats. Heartbeats alone are relayed only while
        earlier relayed entries are unacknowledged: to send the heartbeats itself, Raft would have to send these earlier
        entries again."""
        policies = self._machine.indexes.policies
        if policies is None or any(batch.is_configuration or not batch.data for batch in batches):
            return False

        is_useful = bool(self._in_flight)
        for batch in batches:
            for body in map(commands.body_of, commands.decode_commands(batch)):
                if not isinstance(body, _HEARTBEATS):
                    if not policies.is_in_chain(commands.path_of(body)):
                        return False
                    is_useful = True
        return is_useful

    # The other members

    def _pass_on(self, sender: MemberId, message: RelayedAppend, now: float) -> None:
        """Give a relayed Append to Raft, and send it to the successor."""
        raft = self._raft
        append = message.append

        assert not raft.is_leader, "the leader does not pass on a relayed Append"
        if raft.leader is None or append.term != raft.term:
            return  # only the leader itself can introduce its term

        # An Append that does not continue the log is dropped. A rejection would make the leader search for a conflict.
        if raft.log.has(append.prev_index, append.prev_term):
            if raft.log.reported_term == raft.term and raft.log.reported_commit > append.commit_index:
                append = replace(append, commit_index=raft.log.reported_commit)  # the commit has overtaken the entries
            try:
                # The round is removed, because only the leader's own messages may confirm that it still leads.
                raft.step(raft.leader, replace(append, round=NO_ROUND), now)
            except MalformedMessage as error:
                self._on_event(PeerRefused(sender, f"in a relayed message of the leader: {error}"))
                return

        route = [member for member in message.route if member != raft.member and member in raft.configuration.members]
        if route:
            self._outbox.send(route[0], RelayedAppend(append, tuple(route[1:])))
