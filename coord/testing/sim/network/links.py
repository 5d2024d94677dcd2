"""Simulated network between the members, and its faults.

There are two kinds of network. The `NetworkProfile` decides which kind a cluster has:

    streams    as TCP: frames arrive in order and complete until the connection breaks. A break loses the frames in
               transit, and both ends are told (`PeerLost`, later `PeerUp`). If the network is cut, frames are delayed,
               or the connection breaks.
    packets    worse than real networks: frames are lost, duplicated and reordered, and `PeerLost` and `PeerUp` may be
               missing

Raft is safe on both kinds (Ongaro's thesis, section 3.1). The packet network shows whether other code relies on TCP's
guarantees.

On both kinds, members exchange frames only after a handshake, as in production. A late frame is dropped if its sender
or its receiver has got another data directory in the meantime.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from math import inf, log
from random import Random
from typing import Any, Protocol

from coord.core.raft.messages import MalformedMessage
from coord.core.raft.types import Index, MemberId
from coord.core.replica.inputs import SENDING_INTERVAL, DataLost, Removed
from coord.server.peers.handshake import HandshakeState
from coord.server.peers.links import CLOSE_DELAY_SECONDS
from coord.testing.sim.network.handshake import can_link
from coord.testing.sim.timing.clock import Timeline
from coord.testing.sim.trace import Trace
from coord.testing.sim.violation import Violation
from coord_protocol.frames import LENGTH

RETRY_DELAY = (0.1, 0.5)
"""Minimum and maximum seconds between a refused handshake and the next attempt."""


@dataclass(frozen=True, slots=True)
class NetworkProfile:
    """Properties of a network without injected faults. Times are in seconds."""

    delay: float = 0.0005
    """Minimum base delay of a link. A frame takes at least its link's base delay, and twice as long on average."""

    slowest: float = 0.0005
    """Maximum base delay of a link. Each link draws its base delay between `delay` and this value."""

    spike: float = 0.0
    """Probability of an additional delay of up to 100 times the link's base delay."""

    loss: float = 0.0
    """Probability that a frame is lost."""

    duplicate: float = 0.0
    """Probability that a frame is sent twice."""

    overtake: float = 0.0
    """Probability that a frame may overtake earlier frames."""

    hints_lost: float = 0.0
    """Probability that a member is not told that a connection has broken, or that it is established."""

    bandwidth: float = inf
    """Bytes per second that each direction of a link carries."""

    far_member: int = 0
    """The only member whose links have that limit; 0 if all links have it."""

    @property
    def is_stream(self) -> bool:
        """Whether frames arrive once and in order, as with TCP."""
        return not (self.loss or self.duplicate or self.overtake)


class Port(Protocol):
    """Interface of a running member to the network."""

    @property
    def handshake_state(self) -> HandshakeState:
        """Data that the member would show and check in a handshake at this moment."""

    def on_linked(self, member: MemberId) -> None:
        """The handshake with `member` has succeeded. Unlike `on_peer_up`, this call is never left out."""

    def on_report(self, report: DataLost | Removed) -> None:
        """A handshake has shown that this member has lost data, or was removed."""

    def on_frame(self, sender: MemberId, frame: bytes) -> None:
        """A frame has arrived. Raises `MalformedMessage` if the frame is damaged."""

    def on_sending(self, sender: MemberId, seconds: float) -> None:
        """More bytes have arrived of a frame that has begun to arrive `seconds` ago."""

    def on_peer_up(self, member: MemberId) -> None:
        """The member is told that its connection to `member` is established."""

    def on_peer_lost(self, member: MemberId) -> None:
        """The member is told that its connection to `member` has broken."""


@dataclass(slots=True, eq=False)
class Link:
    """One direction of the connection between two members."""

    sender: MemberId
    receiver: MemberId
    delay: float
    """Base delay in seconds; see `NetworkProfile.delay`."""

    cuts: int = 0
    """Number of faults that currently block this direction."""

    resets: int = 0
    """Number of resets. Frames that were sent before a reset never arrive."""

    last_arrival: float = 0.0
    """Latest time for which the arrival of a frame is scheduled, apart from frames that may overtake."""

    in_transit: deque[bytes] = field(default_factory=deque)
    """Frames in transit, only on a stream. Each scheduled arrival delivers the oldest frame."""

    corrupts_next: bool = False
    """Whether a bit of the next frame will be changed."""

    stalled: int = 0
    """Number of stream frames whose arrival was blocked by a cut. They are delivered later, as TCP retransmits."""

    max_bytes: float = inf
    """Length of the longest frame that passes. It is 0 after a longer frame: all later frames wait behind it."""

    waiting: deque[bytes] = field(default_factory=deque)
    """Frames that the limited bandwidth has not let pass yet. The first frame is being sent."""

    def reset(self) -> None:
        """Lose the frames in transit on a stream, and the frames that wait."""
        self.waiting.clear()
        self.resets += 1
        self.in_transit.clear()
        self.stalled = 0


@dataclass(frozen=True, slots=True)
class _Handshake:
    """Data that two connected members have exchanged in their handshake, in the order of their ids."""

    directories: tuple[int, int]
    """Ids of the members' data directories."""

    configurations: tuple[Index, Index]
    """Log indexes of the members' configurations."""


class SimulatedLinks:
    """Links between all members of a cluster."""

    def __init__(self, timeline: Timeline, rng: Random, trace: Trace, network: NetworkProfile) -> None:
        self._timeline = timeline
        self._rng = rng
        self._trace = trace
        self.network = network
        self._ports: dict[MemberId, Port] = {}
        self._links: dict[tuple[MemberId, MemberId], Link] = {}
        self._connected: dict[tuple[MemberId, MemberId], _Handshake] = {}
        """Handshake of each connected pair of members. The lower id is first."""
        self._retrying: set[tuple[MemberId, MemberId]] = set()
        """Pairs whose handshake was refused, and that will try again."""
        self.delays: dict[MemberId, float] = {}
        """Additional seconds for all frames from and to a member."""

    def _link(self, sender: MemberId, receiver: MemberId) -> Link:
        link = self._links.get((sender, receiver))
        if link is None:
            delay = self._rng.uniform(self.network.delay, self.network.slowest)
            link = self._links[sender, receiver] = Link(sender, receiver, delay)
        return link

    # Starting and stopping members.

    def plug(self, member: MemberId, port: Port) -> None:
        """Connect a member that has started. Its links to all running members come up after short delays."""
        self._ports[member] = port
        for other in self._ports:
            if other != member:
                self._call_soon(self._connect, member, other)

    def unplug(self, member: MemberId) -> None:
        """Disconnect a member that has stopped.

        Frames to the member are lost. On a stream, frames from the member are still delivered. The other members are
        told of the broken connection after that, unless the hint is lost.
        """
        del self._ports[member]
        for other in self._ports:
            was_connected = self._connected.pop(_pair(member, other), None)
            self._link(other, member).reset()
            self._link(member, other).waiting.clear()
            if was_connected:
                last = self._link(member, other).last_arrival
                self._timeline.at(
                    max(last, self._timeline.now + self._draw_short_delay()), self._report_lost, other, member
                )

    def members_changed(self, member: MemberId) -> None:
        """Update the links of a member that has learned of a new configuration.

        The member connects to new members at once. It disconnects from removed members only after
        `CLOSE_DELAY_SECONDS`, because the message that tells them about their removal may still be in transit.
        """
        port = self._ports.get(member)
        if port is None:
            return  # the member is still starting, and `plug` connects it to all members
        for other in self._ports:
            if other != member and _pair(member, other) not in self._connected:
                self._call_soon(self._connect, member, other)
        self._timeline.after(CLOSE_DELAY_SECONDS, self._disconnect_removed, member, port)

    def _disconnect_removed(self, member: MemberId, port: Port) -> None:
        """Break the connections from `member` to former members, unless its process `port` has ended meanwhile."""
        if self._ports.get(member) is not port:
            return
        state = port.handshake_state
        for other in self._ports:
            handshake = self._connected.get(_pair(member, other)) if other != member else None
            if handshake is None:
                continue
            other_position = _pair(member, other).index(other)
            if state.is_non_member(other, handshake.configurations[other_position]):
                self.break_connection(member, other)

    # Faults.

    def cut(self, sender: MemberId, receiver: MemberId, holds: bool) -> None:
        """Block frames from `sender` to `receiver` until `heal`.

        On a stream, the frames are delayed if `holds` is true, and otherwise the connection breaks. Packets are lost.
        """
        self._link(sender, receiver).cuts += 1
        if self.network.is_stream and not holds:
            self.break_connection(sender, receiver)

    def heal(self, sender: MemberId, receiver: MemberId) -> None:
        """Remove one cut of this direction. Does nothing if the direction is not cut."""
        link = self._link(sender, receiver)
        if link.cuts:
            link.cuts -= 1
            if not link.cuts:
                self._resume(link)

    def narrow(self, sender: MemberId, receiver: MemberId, max_bytes: int) -> None:
        """Imitate a slow link: block it at the first frame that is longer than `max_bytes`, until `widen`."""
        self._link(sender, receiver).max_bytes = max_bytes

    def widen(self, sender: MemberId, receiver: MemberId) -> None:
        """End `narrow`. The connection breaks, so the frames that were stuck are lost."""
        link = self._link(sender, receiver)
        if link.max_bytes < inf:
            link.max_bytes = inf
            self.break_connection(sender, receiver)

    def heal_all(self, network: NetworkProfile) -> None:
        """Remove all cuts, and use the properties of `network` from now on."""
        self.network = network
        self.delays.clear()
        for link in list(self._links.values()):
            self.widen(link.sender, link.receiver)
            link.delay = network.delay
            if link.cuts:
                link.cuts = 0
                self._resume(link)

    def _resume(self, link: Link) -> None:
        """Connect the members of a link whose last cut has ended, and send the frames that the cut has blocked."""
        self._call_soon(self._connect, link.sender, link.receiver)
        stalled = link.stalled
        link.stalled = 0
        for _ in range(stalled):
            self._schedule_arrival(link)

    def break_connection(self, first: MemberId, second: MemberId) -> None:
        """Break a connection. It is established again as soon as there is no cut."""
        self._connected.pop(_pair(first, second), None)
        for sender, receiver in ((first, second), (second, first)):
            self._link(sender, receiver).reset()
            self._call_soon(self._report_lost, sender, receiver)
        self._timeline.after(self._rng.uniform(0.01, 0.2), self._connect, first, second)

    def flip_byte(self, sender: MemberId, receiver: MemberId) -> None:
        """Change a bit in the next frame from `sender` to `receiver`."""
        self._link(sender, receiver).corrupts_next = True

    def raise_false_alarm(self, member: MemberId, about: MemberId) -> None:
        """Tell `member` that its connection to `about` has broken, although the connection works."""
        if member in self._ports:
            self._ports[member].on_peer_lost(about)

    # Frames.

    def send(self, sender: MemberId, receiver: MemberId, frame: bytes) -> None:
        """Send a frame. The frame is dropped if the two members are not connected."""
        if _pair(sender, receiver) not in self._connected:
            return
        link = self._link(sender, receiver)
        if not link.waiting and self._find_bandwidth(link) == inf:
            self._transmit(link, frame)
            return
        link.waiting.append(frame)
        if len(link.waiting) == 1:
            self._send_throttled(link, link.resets, len(frame), self._timeline.now)

    def waiting(self, sender: MemberId, receiver: MemberId) -> Sequence[bytes]:
        """Return the frames that wait because of the link's limited bandwidth."""
        link = self._links.get((sender, receiver))
        return () if link is None else link.waiting

    def _find_bandwidth(self, link: Link) -> float:
        return self.network.bandwidth if self.network.far_member in (0, link.sender, link.receiver) else inf

    def _send_throttled(self, link: Link, resets: int, left: float, since: float) -> None:
        """Send the next part of the first waiting frame at the link's bandwidth, and schedule the part after it.

        The frame began at `since`, and has `left` bytes to go. `resets` is the link's reset count when this call was
        scheduled; a later reset cancels the call.
        """
        if link.resets != resets or not link.waiting:
            return

        now = self._timeline.now
        bandwidth = self._find_bandwidth(link)
        if not left:  # the frame is complete, so continue with the next one
            self._transmit(link, link.waiting.popleft())
            if not link.waiting:
                return
            left = len(link.waiting[0])
            since = now
        elif now > since and not link.cuts and link.max_bytes and link.receiver in self._ports:
            self._trace.mark("long frame on a slow link")
            self._ports[link.receiver].on_sending(link.sender, now - since)

        step = min(left, bandwidth * SENDING_INTERVAL)
        self._timeline.after(step / bandwidth, self._send_throttled, link, resets, left - step, since)

    def _transmit(self, link: Link, frame: bytes) -> None:
        """Put a frame in transit, and schedule its arrival."""
        handshake = self._connected[_pair(link.sender, link.receiver)]
        if len(frame) > link.max_bytes:
            link.max_bytes = 0  # the frame is stuck, and blocks all later frames: see `narrow`
            return
        if self.network.is_stream:
            link.in_transit.append(frame)
            self._schedule_arrival(link)
            return

        # A packet may be lost, duplicated or reordered.
        network = self.network
        rng = self._rng
        if rng.random() < network.loss:
            return
        copies = 2 if rng.random() < network.duplicate else 1
        for _ in range(copies):
            arrival = self._timeline.now + self._draw_travel_time(link)
            if rng.random() >= network.overtake:
                arrival = link.last_arrival = max(arrival, link.last_arrival)
            self._timeline.at(arrival, self._arrive_packet, link, handshake.directories, frame)

    def _schedule_arrival(self, link: Link) -> None:
        link.last_arrival = max(self._timeline.now + self._draw_travel_time(link), link.last_arrival)
        self._timeline.at(link.last_arrival, self._arrive, link, link.resets)

    def _draw_travel_time(self, link: Link) -> float:
        """Return a frame's delay: the base delay, an exponentially distributed extra, any spike, and injected
        delays."""
        rng = self._rng
        spike = self.network.spike
        delay = link.delay * (1.0 - log(1.0 - rng.random()))
        if spike and rng.random() < spike:
            delay += 100 * link.delay * rng.random()
        return delay + self.delays.get(link.sender, 0) + self.delays.get(link.receiver, 0)

    def _arrive(self, link: Link, resets: int) -> None:
        """Deliver a stream's oldest frame, unless a reset has lost it or a cut holds it back."""
        if link.resets != resets:
            return
        if link.cuts:
            link.stalled += 1
        else:
            self._deliver(link, link.in_transit.popleft())

    def _arrive_packet(self, link: Link, directories: tuple[int, int], frame: bytes) -> None:
        """Deliver a packet, unless the link is cut or down, or a member's data directory has changed since it left."""
        handshake = self._connected.get(_pair(link.sender, link.receiver))
        if not link.cuts and handshake is not None and handshake.directories == directories:
            self._deliver(link, frame)

    def _deliver(self, link: Link, frame: bytes) -> None:
        port = self._ports.get(link.receiver)
        if port is not None:
            self._trace.record(self._timeline.now, "frame", link.sender, link.receiver, frame)
            if link.corrupts_next:
                self._deliver_corrupted(link, frame, port)
            else:
                port.on_frame(link.sender, frame)

    def _deliver_corrupted(self, link: Link, frame: bytes, port: Port) -> None:
        """Deliver the frame with a changed bit. The receiver must refuse the frame, and then the connection breaks."""
        link.corrupts_next = False
        changed = bytearray(frame)
        changed[self._rng.randrange(LENGTH.size, len(frame))] ^= 1 << self._rng.randrange(8)
        try:
            port.on_frame(link.sender, bytes(changed))
        except MalformedMessage:
            self._trace.mark("changed frame refused")
            self.break_connection(link.sender, link.receiver)
        else:
            raise Violation("a changed frame is refused", f"a changed frame of member {link.sender} was accepted")

    # Connecting and disconnecting.

    def _call_soon(self, action: Callable[..., None], *arguments: Any) -> None:
        self._timeline.after(self._draw_short_delay(), action, *arguments)

    def _draw_short_delay(self) -> float:
        return self._rng.uniform(0.0005, 0.02)

    def _connect(self, first: MemberId, second: MemberId) -> None:
        """Establish a connection, if neither direction is cut and both members run. A refused handshake is retried."""
        there = self._link(first, second)
        back = self._link(second, first)
        pair = _pair(first, second)
        if pair in self._connected or there.cuts or back.cuts or first not in self._ports or second not in self._ports:
            return

        lower, higher = (self._ports[member].handshake_state for member in pair)
        if not can_link(lower, higher, lambda member, report: self._ports[member].on_report(report)):
            self._trace.mark("member refused")
            if pair not in self._retrying:
                self._retrying.add(pair)
                self._timeline.after(self._rng.uniform(*RETRY_DELAY), self._try_again, *pair)
            return

        self._connected[pair] = _Handshake(
            (lower.directory, higher.directory), (lower.membership.index, higher.membership.index)
        )
        there.reset()
        back.reset()
        for member, about in ((first, second), (second, first)):
            self._ports[member].on_linked(about)
            if self._rng.random() >= self.network.hints_lost:
                self._ports[member].on_peer_up(about)

    def _try_again(self, first: MemberId, second: MemberId) -> None:
        self._retrying.discard((first, second))
        self._connect(first, second)

    def _report_lost(self, member: MemberId, about: MemberId) -> None:
        if _pair(member, about) in self._connected or member not in self._ports:
            return
        if self._rng.random() >= self.network.hints_lost:
            self._ports[member].on_peer_lost(about)


def _pair(first: MemberId, second: MemberId) -> tuple[MemberId, MemberId]:
    return (first, second) if first < second else (second, first)
