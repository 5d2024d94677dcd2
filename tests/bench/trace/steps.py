"""Follow single writes through the marks of all servers.

The zxid of a reply is the write's log index, which identifies its messages. Only the critical path is followed. For a
client of the leader, that path leads through the follower that acknowledges first. For a client of a follower, it leads
through that follower's own disk. A lock's hand-off is a write too: the release, whose result another client awaits.

The steps of a write have no gaps and do not overlap, so their sum is its latency.
Their medians do not add up, because most writes wait for a core at some step, but not at the same one. So each
step also has its mean among the *typical* writes: those with a latency near the median.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from statistics import fmean, median
from typing import Final, NamedTuple

from coord.cli.bench.load import LoadError
from tests.bench.places import Delays
from tests.bench.trace.marks import Event, Span

WORK: Final = "work"
NETWORK: Final = "network + wake-up"
FSYNC: Final = "fsync"
ATYPICAL_SHARE: Final = 0.45  # share of the writes that are faster than the typical ones, and share that are slower
LINK_TOLERANCE: Final = 0.9  # shortest time of a message, as a share of half the probed round trip
ANY_INDEX: Final = -1  # the zxid of a watch event may be -1


@dataclass(frozen=True, slots=True)
class Step:
    name: str
    kind: str
    """WORK, NETWORK or FSYNC. Each includes the time for which the process waits for a core."""
    floor_ms: float
    """Part of the step that no server can avoid: half a round trip between members, one fsync, or 0."""
    median_ms: float
    typical_ms: float


@dataclass(frozen=True, slots=True)
class Trace:
    """Steps of writes that take the same path."""

    writes: int
    traced: int
    """Number of writes of which all steps were found."""
    p50_ms: float
    """Median latency of all writes, as the clients have measured it."""
    steps: list[Step]


class MissingMark(Exception):
    """A write has not taken the expected way."""


class Timeline:
    """Events of one server. All searches raise `MissingMark`."""

    def __init__(self, marks: Iterable[tuple[int, int, int]]) -> None:
        self._times = {event.value: array("q") for event in Event}
        self._indexes = {event.value: array("q") for event in Event}
        for kind, time, index in marks:
            self._times[kind].append(time)
            self._indexes[kind].append(index)

    def first(self, event: Event, span: Span, index: int = ANY_INDEX) -> int:
        """Return the time of the first such event in `span` that concerns `index` or a later entry."""
        times = self._times[event]
        for position in range(bisect_left(times, span.begin), bisect_right(times, span.end)):
            if self._indexes[event][position] >= index:
                return times[position]
        raise MissingMark(event.name)

    def last(self, event: Event, until: int) -> tuple[int, int]:
        """Return time and log index of the last such event up to the time `until`."""
        position = bisect_right(self._times[event], until) - 1
        if position < 0:
            raise MissingMark(event.name)
        return self._times[event][position], self._indexes[event][position]


class Write(NamedTuple):
    """A write, from its request until a client has its result."""

    span: Span
    log_index: int
    origin: Timeline
    """Server that gets the request."""
    target: Timeline
    """Server of the client that awaits the result."""


def writes_of(starts: Sequence[int], server: Timeline) -> list[Write]:
    """Return the writes of a single client of `server`. Each write ends when the next write starts."""
    return [Write(Span(*pair), server.last(Event.REPLY_SENT, pair[1])[1], server, server) for pair in pairwise(starts)]


class _Path:
    """The critical path of one write."""

    def __init__(self, write: Write, delays: Delays) -> None:
        self.steps: dict[tuple[str, str, float], int] = {}
        """Nanoseconds by name, kind and floor, in order."""
        self._write = write
        self._delays = delays
        self._now = write.span.begin

    def follow(self, leader: Timeline, followers: Sequence[Timeline], *, is_hand_off: bool) -> None:
        """Find all steps."""
        span, index, origin, target = self._write
        name = "leader" if origin is leader else "server"
        self._hop("client", name, "request", origin, origin.first(Event.REQUEST_RECEIVED, span))
        if origin is not leader:
            self._add("server: handle the request", WORK, origin.first(Event.FORWARD_SENT, Span(self._now, span.end)))
            # A command has no log index yet. Commands that arrive sooner than the link allows are other writes.
            possible = Span(self._now + int(self._delays.round_trip_ms / 2 * 1e6 * LINK_TOLERANCE), span.end)
            self._hop("server", "leader", "command", leader, leader.first(Event.FORWARD_RECEIVED, possible))
        self._add("leader: handle and propose", WORK, leader.first(Event.APPEND_SENT, span, index))
        applied = target.first(Event.APPLY_BEGUN, span, index)
        if target is leader:
            self._replicate(leader, followers, applied)
        else:
            self._store(target, applied)
            woken, _ = target.last(Event.WOKEN, applied)
            self._add("follower: wait for the leader", NETWORK, woken)
        name = "leader" if target is leader else "follower"
        self._add(f"{name}: commit", WORK, applied)
        self._add(f"{name}: apply", WORK, target.first(Event.REPLY_SENT, Span(applied, span.end)))
        last = "next holder: get the event, read the queue" if is_hand_off else f"{name} → client: reply"
        self._add(last, NETWORK, span.end)

    def _add(self, name: str, kind: str, end: int, floor_ms: float = 0.0) -> None:
        """Add a step. It takes no time if it has ended before the previous one."""
        end = max(end, self._now)
        self.steps[name, kind, floor_ms] = end - self._now
        self._now = end

    def _hop(self, sender: str, name: str, message: str, receiver: Timeline, received: int) -> None:
        idle, _ = receiver.last(Event.IDLE, received)
        woken = receiver.first(Event.WOKEN, Span(idle, received))
        floor_ms = 0.0 if sender == "client" else self._delays.round_trip_ms / 2
        # A turn of the receiver delays the message only if the turn lasts beyond the message's earliest arrival.
        self._add(f"{name}: busy before the {message}", WORK, idle - int(floor_ms * 1e6))
        self._add(f"{sender} → {name}: {message}", NETWORK, woken, floor_ms)
        self._add(f"{name}: receive the {message}", WORK, received)

    def _store(self, follower: Timeline, end: int) -> None:
        """Add the steps from the leader to a follower's disk. They last at most until `end`, because a follower may
        apply an entry before its own disk has the entry."""
        received = follower.first(Event.APPEND_RECEIVED, self._write.span, self._write.log_index)
        self._hop("leader", "follower", "entry", follower, received)
        begun = ended = end
        with suppress(MissingMark):
            begun = follower.first(Event.FSYNC_BEGUN, Span(received, end))
            ended = follower.first(Event.FSYNC_ENDED, Span(begun, end))
        self._add("follower: handle and write", WORK, begun)
        self._add("follower: fsync", FSYNC, ended, self._delays.fsync_ms)

    def _replicate(self, leader: Timeline, followers: Sequence[Timeline], applied: int) -> None:
        """Add the steps from the leader's proposal to its first acknowledgement."""
        span, index, *_ = self._write
        proposed, acks = self._now, {}
        for follower in followers:
            with suppress(MissingMark):
                acks[follower.first(Event.ACK_SENT, span, index)] = follower
        if not acks:
            raise MissingMark(Event.ACK_SENT.name)
        acked = min(acks)
        self._store(acks[acked], acked)
        self._add("follower: acknowledge", WORK, acked)
        synced = self._now
        with suppress(MissingMark):  # the two followers may be the majority
            begun = leader.first(Event.FSYNC_BEGUN, Span(proposed, applied))
            synced = leader.first(Event.FSYNC_ENDED, Span(begun, applied))
        self._add("leader: rest of its own fsync", FSYNC, synced)
        self._hop("follower", "leader", "ack", leader, leader.first(Event.ACK_RECEIVED, span, index))


def trace_of(
    writes: Sequence[Write], servers: Sequence[Timeline], delays: Delays, *, is_hand_off: bool = False
) -> Trace:
    """Return the steps of writes whose servers have the same roles. `servers`: the leader first. Raises `LoadError`."""
    paths = []
    problem = "use a longer --duration"
    for write in writes:
        path = _Path(write, delays)
        try:
            path.follow(servers[0], servers[1:], is_hand_off=is_hand_off)
            paths.append(path.steps)
        except MissingMark as error:
            problem = f"the event {error} is missing; try again on an idle machine"
    if 2 * len(paths) <= len(writes):
        raise LoadError(f"traced only {len(paths)} of {len(writes)} writes: {problem}")
    paths.sort(key=lambda steps: sum(steps.values()))
    atypical = int(len(paths) * ATYPICAL_SHARE)
    typical = paths[atypical : len(paths) - atypical]
    steps = [
        Step(*key, _ms(median(each[key] for each in paths)), _ms(fmean(each[key] for each in typical)))
        for key in paths[0]
    ]
    return Trace(len(writes), len(paths), _ms(median(write.span.end - write.span.begin for write in writes)), steps)


def _ms(nanoseconds: float) -> float:
    return round(nanoseconds / 1e6, 4)
