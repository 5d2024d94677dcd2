"""Simulated network between the members, and its faults.

There are two kinds of network, chosen by the seed:

    streams    as TCP: frames arrive in order and complete until the connection breaks. A break loses the frames in
               transit, and both ends are told (`PeerLost`, later `PeerUp`). If the network is cut, frames are delayed,
               or the connection breaks.
    packets    worse than real networks: frames are lost, duplicated and reordered, and `PeerLost` and `PeerUp` may be
               missing

Raft is safe on both (Ongaro's thesis, section 3.1). The packet network shows whether other code relies on TCP's
guarantees.

On both, frames are exchanged only after a handshake, as in production. Late frames of a data directory that is gone are
dropped.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf, log
from random import Random
from typing import Any, Protocol

from coord.raft.codec import MalformedMessage
from coord.raft.types import Index, MemberId
from coord.sim.network.handshake import agree
from coord.sim.timing.clock import Timeline
from coord.sim.trace import Trace
from coord.sim.verdict import Violation
from coord.transport.handshake import HandshakeState
from coord.transport.links import FAREWELL_SECONDS
from coord_protocol.frames import LENGTH

REFUSED_PAUSE = (0.1, 0.5)
"""Seconds between a refused handshake and the next attempt."""


@dataclass(frozen=True, slots=True)
class NetworkProfile:
    """Properties of a network without injected faults. Times are in seconds, all other values are probabilities."""

    delay: float = 0.0005
    """Minimum delay. The average is twice as long."""

    slowest: float = 0.0005
    """Maximum base delay of a link. Each link draws its own, from `delay` up to this."""

    spike: float = 0.0
    """Probability of an additional delay of up to 100 times the link's base delay."""

    loss: float = 0.0
    duplicate: float = 0.0
    overtake: float = 0.0
    """Probability that a frame may overtake earlier ones."""

    hints_lost: float = 0.0
    """Probability that an end is not told that a connection has broken, or that it is up again."""

    @property
    def is_stream(self) -> bool:
        return not (self.loss or self.duplicate or self.overtake)


class Port(Protocol):
    """Interface of a running member to the network."""

    @property
    def standpoint(self) -> HandshakeState: ...
    def linked(self, member: MemberId) -> None: ...
    def lost_data(self) -> None: ...
    def frame(self, sender: MemberId, frame: bytes) -> None: ...
    def peer_up(self, member: MemberId) -> None: ...
    def peer_lost(self, member: MemberId) -> None: ...


@dataclass(slots=True, eq=False)
class Link:
    """One direction between two members."""

    sender: MemberId
    receiver: MemberId
    delay: float
    cuts: int = 0
    """Number of faults that currently block this direction."""

    life: int = 0
    """Number of resets. Frames that were sent before a reset never arrive."""

    last_arrival: float = 0.0
    under_way: deque[bytes] = field(default_factory=deque)
    """Frames in transit, only on a stream. Each arrival takes the oldest one."""

    is_faulty: bool = False
    """Whether a bit of the next frame will be changed."""

    stalled: int = 0
    """Number of stream frames whose arrival was blocked by a cut. They are delivered later, as TCP retransmits."""

    max_bytes: float = inf
    """Length of the longest frame that passes. It is 0 after a longer frame: all later frames wait behind it."""

    def reset(self) -> None:
        self.life += 1
        self.under_way.clear()
        self.stalled = 0


@dataclass(frozen=True, slots=True)
class Acquaintance:
    """Data that two connected members have exchanged in their handshake, in the order of their ids."""

    directories: tuple[int, int]
    configurations: tuple[Index, Index]


class SimulatedLinks:
    def __init__(self, timeline: Timeline, rng: Random, trace: Trace, network: NetworkProfile) -> None:
        self._timeline = timeline
        self._rng = rng
        self._trace = trace
        self.network = network
        self._ports: dict[MemberId, Port] = {}
        self._links: dict[tuple[MemberId, MemberId], Link] = {}
        self._known: dict[tuple[MemberId, MemberId], Acquaintance] = {}
        """Connected pairs."""
        self._trying: set[tuple[MemberId, MemberId]] = set()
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
                self._soon(self._come_up, member, other)

    def unplug(self, member: MemberId) -> None:
        """Disconnect a member that has stopped.

        Frames from it are still delivered, frames to it are lost. The other members may be told.
        """
        del self._ports[member]
        for other in self._ports:
            was_known = self._known.pop(_pair(member, other), None)
            self._link(other, member).reset()
            if was_known:
                last = self._link(member, other).last_arrival
                self._timeline.at(max(last, self._timeline.now + self._moment()), self._tell_lost, other, member)

    def members_changed(self, member: MemberId) -> None:
        """Update the links of a member that has learned of a new configuration.

        It connects to new members at once. It disconnects from removed members only after `FAREWELL_SECONDS`, because
        the message that tells them about their removal may still be in transit.
        """
        port = self._ports.get(member)
        if port is None:
            return  # it has only just started, and connects to all members anyway
        for other in self._ports:
            if other != member and _pair(member, other) not in self._known:
                self._soon(self._come_up, member, other)
        self._timeline.after(FAREWELL_SECONDS, self._take_leave, member, port)

    def _take_leave(self, member: MemberId, port: Port) -> None:
        if self._ports.get(member) is not port:
            return
        me = port.standpoint
        for other in self._ports:
            known = self._known.get(_pair(member, other)) if other != member else None
            if known is not None and me.is_stranger(other, known.configurations[member < other]):
                self.break_connection(member, other)

    # Faults.

    def cut(self, sender: MemberId, receiver: MemberId, holds: bool) -> None:
        """Block frames from `sender` to `receiver` until `heal`. If `holds`, frames are delayed; otherwise the
        connection breaks."""
        self._link(sender, receiver).cuts += 1
        if self.network.is_stream and not holds:
            self.break_connection(sender, receiver)

    def heal(self, sender: MemberId, receiver: MemberId) -> None:
        """Remove one cut. Does nothing if there is none."""
        link = self._link(sender, receiver)
        if link.cuts:
            link.cuts -= 1
            if not link.cuts:
                self._join(link)

    def narrow(self, sender: MemberId, receiver: MemberId, max_bytes: int) -> None:
        """Let the link get stuck at the first longer frame, as a slow link seems to, until `widen`."""
        self._link(sender, receiver).max_bytes = max_bytes

    def widen(self, sender: MemberId, receiver: MemberId) -> None:
        """End `narrow`. The connection breaks, so the frames that were stuck are lost."""
        link = self._link(sender, receiver)
        if link.max_bytes < inf:
            link.max_bytes = inf
            self.break_connection(sender, receiver)

    def heal_all(self, network: NetworkProfile) -> None:
        """Remove all cuts, and use other network properties from now on."""
        self.network = network
        self.delays.clear()
        for link in list(self._links.values()):
            self.widen(link.sender, link.receiver)
            link.delay = network.delay
            if link.cuts:
                link.cuts = 0
                self._join(link)

    def _join(self, link: Link) -> None:
        self._soon(self._come_up, link.sender, link.receiver)
        stalled, link.stalled = link.stalled, 0
        for _ in range(stalled):
            self._schedule(link)

    def break_connection(self, one: MemberId, other: MemberId) -> None:
        """Break a connection. It is established again as soon as there is no cut."""
        self._known.pop(_pair(one, other), None)
        for sender, receiver in ((one, other), (other, one)):
            self._link(sender, receiver).reset()
            self._soon(self._tell_lost, sender, receiver)
        self._timeline.after(self._rng.uniform(0.01, 0.2), self._come_up, one, other)

    def flip_byte(self, sender: MemberId, receiver: MemberId) -> None:
        """Change a bit in the next frame."""
        self._link(sender, receiver).is_faulty = True

    def raise_false_alarm(self, member: MemberId, about: MemberId) -> None:
        if member in self._ports:
            self._ports[member].peer_lost(about)

    # Frames.

    def send(self, sender: MemberId, receiver: MemberId, frame: bytes) -> None:
        known = self._known.get(_pair(sender, receiver))
        if known is None:
            return
        link = self._link(sender, receiver)
        if len(frame) > link.max_bytes:
            link.max_bytes = 0
            return
        if self.network.is_stream:
            link.under_way.append(frame)
            self._schedule(link)
            return
        network, rng = self.network, self._rng
        copies = 0 if rng.random() < network.loss else 2 if rng.random() < network.duplicate else 1
        for _ in range(copies):
            arrival = self._timeline.now + self._travel_time(link)
            if rng.random() >= network.overtake:
                arrival = link.last_arrival = max(arrival, link.last_arrival)
            self._timeline.at(arrival, self._arrive_packet, link, known.directories, frame)

    def _schedule(self, link: Link) -> None:
        link.last_arrival = max(self._timeline.now + self._travel_time(link), link.last_arrival)
        self._timeline.at(link.last_arrival, self._arrive, link, link.life)

    def _travel_time(self, link: Link) -> float:
        rng, spike = self._rng, self.network.spike
        delay = link.delay * (1.0 - log(1.0 - rng.random()))
        if spike and rng.random() < spike:
            delay += 100 * link.delay * rng.random()
        return delay + self.delays.get(link.sender, 0) + self.delays.get(link.receiver, 0)

    def _arrive(self, link: Link, life: int) -> None:
        if link.life != life:
            return
        if link.cuts:
            link.stalled += 1
        else:
            self._hand_over(link, link.under_way.popleft())

    def _arrive_packet(self, link: Link, directories: tuple[int, int], frame: bytes) -> None:
        known = self._known.get(_pair(link.sender, link.receiver))
        if not link.cuts and known is not None and known.directories == directories:
            self._hand_over(link, frame)

    def _hand_over(self, link: Link, frame: bytes) -> None:
        port = self._ports.get(link.receiver)
        if port is not None:
            self._trace.note(self._timeline.now, "frame", link.sender, link.receiver, frame)
            if link.is_faulty:
                self._hand_over_changed(link, frame, port)
            else:
                port.frame(link.sender, frame)

    def _hand_over_changed(self, link: Link, frame: bytes, port: Port) -> None:
        """Deliver the frame with a changed bit, which its checksum must reveal. The receiver then closes the
        connection."""
        link.is_faulty = False
        changed = bytearray(frame)
        changed[self._rng.randrange(LENGTH.size, len(frame))] ^= 1 << self._rng.randrange(8)
        try:
            port.frame(link.sender, bytes(changed))
        except MalformedMessage:
            self._trace.mark("changed frame refused")
            self.break_connection(link.sender, link.receiver)
        else:
            raise Violation("a changed frame is refused", f"a changed frame of member {link.sender} was accepted")

    # Connecting and disconnecting.

    def _soon(self, action: Callable[..., None], *arguments: Any) -> None:
        self._timeline.after(self._moment(), action, *arguments)

    def _moment(self) -> float:
        return self._rng.uniform(0.0005, 0.02)

    def _come_up(self, one: MemberId, other: MemberId) -> None:
        """Establish a connection, if neither direction is cut and both members run."""
        there, back = self._link(one, other), self._link(other, one)
        pair = _pair(one, other)
        if pair in self._known or there.cuts or back.cuts or one not in self._ports or other not in self._ports:
            return
        lower, higher = (self._ports[member].standpoint for member in pair)
        if not agree(lower, higher, lambda member: self._ports[member].lost_data()):
            self._trace.mark("member refused")
            if pair not in self._trying:
                self._trying.add(pair)
                self._timeline.after(self._rng.uniform(*REFUSED_PAUSE), self._try_again, *pair)
            return
        self._known[pair] = Acquaintance(
            (lower.directory, higher.directory), (lower.membership.index, higher.membership.index)
        )
        there.reset()
        back.reset()
        for member, about in ((one, other), (other, one)):
            self._ports[member].linked(about)
            if self._rng.random() >= self.network.hints_lost:
                self._ports[member].peer_up(about)

    def _try_again(self, one: MemberId, other: MemberId) -> None:
        self._trying.discard((one, other))
        self._come_up(one, other)

    def _tell_lost(self, member: MemberId, about: MemberId) -> None:
        if _pair(member, about) in self._known or member not in self._ports:
            return
        if self._rng.random() >= self.network.hints_lost:
            self._ports[member].peer_lost(about)


def _pair(one: MemberId, other: MemberId) -> tuple[MemberId, MemberId]:
    return (one, other) if one < other else (other, one)
