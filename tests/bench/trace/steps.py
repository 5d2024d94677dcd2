"""Follow single writes through the marks of all servers.

The zxid of a reply is the write's log index, which identifies its messages. Only the critical path is followed: through
the follower that acknowledges first. The steps of a write have no gaps and do not overlap, so their sum is its latency.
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
from typing import Final

from coord.cli.bench.load import LoadError
from tests.bench.trace.marks import Event, Span

WORK: Final = "work"
NETWORK: Final = "network + wake-up"
FSYNC: Final = "fsync"
ATYPICAL_SHARE: Final = 0.45  # share of the writes that are faster than the typical ones, and share that are slower


@dataclass(frozen=True, slots=True)
class Step:
    name: str
    kind: str
    """WORK, NETWORK or FSYNC. Each includes the time for which the process waits for a core."""
    median_us: float
    typical_us: float


@dataclass(frozen=True, slots=True)
class WriteTrace:
    """Steps of the writes of one client."""

    writes: int
    traced: int
    """Number of writes of which all steps were found."""
    p50_us: float
    """Median latency of all writes, as the client has measured it."""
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

    def first(self, event: Event, span: Span, index: int = 0) -> int:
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


class _Path:
    """The critical path of one write."""

    def __init__(self, span: Span) -> None:
        self.steps: dict[tuple[str, str], int] = {}
        """Nanoseconds by name and kind, in order."""
        self._span = span
        self._now = span.begin

    def follow(self, server: Timeline, leader: Timeline, followers: Sequence[Timeline]) -> None:
        """Find all steps. The client is connected to `server`."""
        span = self._span
        replied, index = server.last(Event.REPLY_SENT, span.end)
        name = "leader" if server is leader else "server"
        self._hop("client", name, "request", server, server.first(Event.REQUEST_RECEIVED, span))
        if server is not leader:
            self._add("server: handle the request", WORK, server.first(Event.FORWARD_SENT, span))
            self._hop("server", "leader", "command", leader, leader.first(Event.FORWARD_RECEIVED, span))
        proposed = leader.first(Event.APPEND_SENT, span, index)
        self._add("leader: handle and propose", WORK, proposed)
        self._replicate(followers, index)
        committed = replied if server is leader else leader.first(Event.COMMIT_SENT, span, index)
        self._own_fsync("leader", leader, proposed, committed)
        self._hop("follower", "leader", "ack", leader, leader.first(Event.ACK_RECEIVED, span, index))
        if server is not leader:
            notified = server.first(Event.COMMIT_RECEIVED, span, index)
            self._add("leader: commit", WORK, committed)
            self._own_fsync("server", server, server.first(Event.APPEND_RECEIVED, span, index), notified)
            self._hop("leader", "server", "commit", server, notified)
        self._add(f"{name}: commit", WORK, server.first(Event.APPLY_BEGUN, span, index))
        self._add(f"{name}: apply", WORK, replied)
        self._add(f"{name} → client: reply", NETWORK, span.end)

    def _add(self, name: str, kind: str, end: int) -> None:
        """Add a step. It takes no time if it has ended before the previous one."""
        end = max(end, self._now)
        self.steps[name, kind] = end - self._now
        self._now = end

    def _hop(self, sender: str, name: str, message: str, receiver: Timeline, received: int) -> None:
        idle, _ = receiver.last(Event.IDLE, received)
        self._add(f"{name}: busy before the {message}", WORK, idle)
        self._add(f"{sender} → {name}: {message}", NETWORK, receiver.first(Event.WOKEN, Span(idle, received)))
        self._add(f"{name}: receive the {message}", WORK, received)

    def _replicate(self, followers: Sequence[Timeline], index: int) -> None:
        acks = {}
        for follower in followers:
            with suppress(MissingMark):
                acks[follower.first(Event.ACK_SENT, self._span, index)] = follower
        if not acks:
            raise MissingMark(Event.ACK_SENT.name)
        acked = min(acks)
        follower = acks[acked]
        self._hop("leader", "follower", "entry", follower, follower.first(Event.APPEND_RECEIVED, self._span, index))
        self._add("follower: handle and write", WORK, follower.first(Event.FSYNC_BEGUN, Span(self._now, acked)))
        self._add("follower: fsync", FSYNC, follower.first(Event.FSYNC_ENDED, Span(self._now, acked)))
        self._add("follower: acknowledge", WORK, acked)

    def _own_fsync(self, name: str, server: Timeline, appended: int, committed: int) -> None:
        """Add the time by which the server's own fsync ends later than the previous step, if it precedes the commit."""
        end = self._now
        with suppress(MissingMark):
            begun = server.first(Event.FSYNC_BEGUN, Span(appended, committed))
            end = server.first(Event.FSYNC_ENDED, Span(begun, committed))
        self._add(f"{name}: rest of its own fsync", FSYNC, end)


def trace_of(starts: Sequence[int], server: Timeline, leader: Timeline, followers: Sequence[Timeline]) -> WriteTrace:
    """Return the steps of writes to `server`, each of which ends when the next one starts. Raises `LoadError`."""
    spans = [Span(*pair) for pair in pairwise(starts)]
    paths = []
    problem = "use a longer --duration"
    for span in spans:
        path = _Path(span)
        try:
            path.follow(server, leader, followers)
            paths.append(path.steps)
        except MissingMark as error:
            problem = f"the event {error} is missing; try again on an idle machine"
    if 2 * len(paths) <= len(spans):
        raise LoadError(f"traced only {len(paths)} of {len(spans)} writes: {problem}")
    paths.sort(key=lambda steps: sum(steps.values()))
    atypical = int(len(paths) * ATYPICAL_SHARE)
    typical = paths[atypical : len(paths) - atypical]
    steps = [
        Step(*key, _us(median(each[key] for each in paths)), _us(fmean(each[key] for each in typical)))
        for key in paths[0]
    ]
    return WriteTrace(len(spans), len(paths), _us(median(span.end - span.begin for span in spans)), steps)


def _us(nanoseconds: float) -> float:
    return round(nanoseconds / 1000, 1)
