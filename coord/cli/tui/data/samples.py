"""Turns consecutive samples into views, with request rates and durations.

A server reports counters since its start. Rates are the differences between two samples. There is no rate without an
earlier sample, or if the server has restarted in between.
"""

import math
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from coord.cli.common.diagnosis import compute_lag, diagnose, find_leader_status
from coord.cli.common.survey import NO_ANSWER, find_member_ids
from coord.cli.tui.data.events import MemberEvents
from coord.cli.tui.data.rows import Row, build_rows
from coord.cli.tui.data.view import HIDDEN, LATE, ClusterView, MemberView, Sample, ServerAnswer
from coord.core.status import LockCounts, ServerStatus

MAX_SAMPLES: Final = 240  # more than the width of any sparkline
TIMEOUT_WINDOW: Final = 60.0  # seconds over which the rate of timeouts is averaged

NEVER_SEEN: Final = "never seen"
"""`why_silent` of a member that is in the configuration, but whose client address no server knows yet."""


class Activity(NamedTuple):
    """Work of one server between two samples."""

    requests_per_second: float
    writes: int
    write_ms: float
    """Sum of the latencies of the writes."""


@dataclass(slots=True)
class Rates:
    """Recent request rates of one server, and the previous status from which the next rate is computed."""

    last: ServerStatus | None = None
    requests: deque[float | None] = field(default_factory=lambda: deque(maxlen=MAX_SAMPLES))

    def add(self, status: ServerStatus | None) -> Activity | None:
        """Record the server's newest status, and return the server's activity since the previous status.

        Returns None if either status is missing, or if another process has answered.
        """
        last = self.last
        self.last = status
        if last is None or status is None or not _is_same_process(last, status):
            self.requests.append(None)
            return None
        rate = (status.requests.received - last.requests.received) / (status.uptime_s - last.uptime_s)
        self.requests.append(rate)
        writes = status.latency.samples - last.latency.samples
        return Activity(rate, writes, status.latency.total_ms - last.latency.total_ms)


class LockRates:
    """The rates of acquisitions, timeouts and refusals, from the lock counters of one server."""

    def __init__(self) -> None:
        self._recent: deque[ServerStatus] = deque()
        """Statuses of the last `TIMEOUT_WINDOW` seconds, the oldest first."""

    def add(self, status: ServerStatus | None) -> None:
        """Record the leader's newest status; None if the leader does not answer."""
        if self._recent and (status is None or not _has_comparable_counters(self._recent[-1], status)):
            self._recent.clear()
        if status is None:
            return
        self._recent.append(status)
        while len(self._recent) > 2 and status.uptime_s - self._recent[0].uptime_s > TIMEOUT_WINDOW:
            self._recent.popleft()

    def locks_per_second(self) -> float | None:
        if len(self._recent) < 2:
            return None
        previous = self._recent[-2]
        newest = self._recent[-1]
        return (newest.locks.acquisitions - previous.locks.acquisitions) / (newest.uptime_s - previous.uptime_s)

    def per_minute(self, counter: Callable[[LockCounts], int]) -> float | None:
        if len(self._recent) < 2:
            return None
        oldest = self._recent[0]
        newest = self._recent[-1]
        return 60 * (counter(newest.locks) - counter(oldest.locks)) / (newest.uptime_s - oldest.uptime_s)


def _is_same_process(old: ServerStatus, new: ServerStatus) -> bool:
    """Return False after a restart, or if a load balancer has switched to another member."""
    return new.member == old.member and new.uptime_s > old.uptime_s


def _has_comparable_counters(old: ServerStatus, new: ServerStatus) -> bool:
    """Return whether the lock counters of two statuses can be compared: the same server has not reset them."""
    return (
        _is_same_process(old, new)
        and new.locks.acquisitions >= old.locks.acquisitions
        and new.locks.timeouts >= old.locks.timeouts
        and new.locks.refusals >= old.locks.refusals
    )


def _why_incomplete(sample: Sample) -> str:
    if sample.is_cut_short:
        return "see `coord lease list` and `coord session list`"
    return HIDDEN if sample.is_filtered else ""


class Samples:
    """The state that `coord top` keeps between samples: rates, events and the last known rows."""

    def __init__(self) -> None:
        self._rates: dict[str, Rates] = {}
        """Rates by server address."""
        self._requests: deque[float | None] = deque(maxlen=MAX_SAMPLES)
        self._latency_ms: deque[float | None] = deque(maxlen=MAX_SAMPLES)
        self._events = MemberEvents()
        self._lock_rates = LockRates()
        self._rows: Sequence[Row] = ()
        self._last_seen_waiting: dict[str, int] = {}
        self._last_leased: dict[str, int] = {}
        self._wall_ms = 0

    def observe(self, sample: Sample) -> ClusterView:
        """Add a sample and return the new view. Samples must be in chronological order."""
        # Update the state that is kept between samples.
        statuses = _current_statuses(sample.answers)
        if statuses:  # the times of znodes and of the history are the cluster's time, whatever a member's clock says
            self._wall_ms = (find_leader_status(statuses) or statuses[0]).history.now_ms
        self._add_rates(sample.answers)
        self._lock_rates.add(find_leader_status(statuses))
        for status in statuses:
            self._events.add(status.events)
        if sample.leases is not None:
            self._rows = build_rows(sample.leases, sample.infos)
            self._note_waiters()
        self._note_leases()

        # Build the view.
        diagnosis = diagnose(statuses)
        freshest = _find_freshest(sample.answers)
        servers = self._list_members(sample)
        view = ClusterView(
            wall_ms=self._wall_ms,
            leader=diagnosis.leader,
            diagnosis=diagnosis if statuses and diagnosis.remedies else None,
            members=[server for server in servers if not _is_former(server, freshest)],
            former_addresses=[server.address for server in servers if server.address and _is_former(server, freshest)],
            chroot=sample.chroot,
            watches=sum(status.watches for status in statuses),
            rows=self._rows,
            last_seen_waiting=self._last_seen_waiting,
            last_leased=self._last_leased,
            are_rows_old=sample.leases is None,
            why_incomplete=_why_incomplete(sample),
            locks_per_second=self._lock_rates.locks_per_second(),
            timeouts_per_minute=self._lock_rates.per_minute(lambda locks: locks.timeouts),
            refusals_per_minute=self._lock_rates.per_minute(lambda locks: locks.refusals),
            requests=tuple(self._requests),
            latency_ms=tuple(self._latency_ms),
            events=self._events.trim_and_list(),
        )
        if freshest is None:
            return view
        return replace(
            view,
            cluster_id=freshest.cluster_id or "",
            version=freshest.version,
            term=freshest.term,
            sessions=freshest.sessions,
            leases=freshest.leases,
            ephemerals=freshest.lease_znodes,
            znodes=freshest.znodes,
        )

    def _note_waiters(self) -> None:
        """Remember when each contender was last seen waiting, so that its wait is not taken for a long hold."""
        known = self._last_seen_waiting
        self._last_seen_waiting = {}
        for row in self._rows:
            for holder in row.holders:
                if holder.znode in known:
                    self._last_seen_waiting[holder.znode] = known[holder.znode]
            for waiter in row.waiters:
                self._last_seen_waiting[waiter.znode] = self._wall_ms

    def _note_leases(self) -> None:
        """Remember when each lock with waiters was last seen leased, because the history may be late or hidden."""
        awaited = [row for row in self._rows if row.waiters]
        self._last_leased = {row.path: self._last_leased.get(row.path, 0) for row in awaited}
        for row in awaited:
            if any(holder.lease.kind == "lease" for holder in row.holders):
                self._last_leased[row.path] = self._wall_ms

    def _add_rates(self, answers: Sequence[ServerAnswer]) -> None:
        activities = []
        for answer in answers:
            status = None if answer.why_silent else answer.status
            if (activity := self._rates.setdefault(answer.address, Rates()).add(status)) is not None:
                activities.append(activity)

        writes = sum(activity.writes for activity in activities)
        self._requests.append(sum(activity.requests_per_second for activity in activities) if activities else None)
        self._latency_ms.append(sum(activity.write_ms for activity in activities) / writes if writes else None)

    def _list_members(self, sample: Sample) -> list[MemberView]:
        """Return one entry for each member, by number. If a member has several addresses, use the one that answers."""
        answers = sample.answers
        statuses = {answer.address: answer.status for answer in answers if answer.status is not None}
        numbers = find_member_ids(statuses)
        round_trips = _round_trips(answers)

        # The key is the member's id, or its address while the id is unknown.
        members: dict[int | str, MemberView] = {}
        for answer in sorted(answers, key=lambda answer: bool(answer.why_silent)):
            number = numbers.get(answer.address)
            key = number or answer.address
            if key not in members:  # answering addresses come first
                members[key] = self._make_member(answer, number, statuses, round_trips, sample.at)

        for unseen in _unseen_members(answers) - members.keys():
            members[unseen] = MemberView(unseen, "", NEVER_SEEN)
        return sorted(members.values(), key=lambda member: (member.number or math.inf, member.address))

    def _make_member(
        self,
        answer: ServerAnswer,
        number: int | None,
        statuses: Mapping[str, ServerStatus],
        round_trips: Mapping[int, float | None],
        at: float,
    ) -> MemberView:
        status = answer.status
        if status is None or answer.why_silent:
            return MemberView(number, answer.address, answer.why_silent, at - answer.since)
        return MemberView(
            number,
            answer.address,
            status=status,
            lag=compute_lag(status, statuses.values()),
            round_trip_ms=round_trips.get(status.member),
            requests=tuple(self._rates[answer.address].requests),
        )


def _find_freshest(answers: Sequence[ServerAnswer]) -> ServerStatus | None:
    """Return the status with the newest state of the cluster.

    If no server answers, return the newest of the last known statuses. Return None if no server has ever answered.
    """
    last_known = [answer.status for answer in answers if answer.status is not None]
    statuses = _current_statuses(answers) or last_known
    return max(statuses, key=lambda status: (status.term, status.applied_index), default=None)


def _current_statuses(answers: Sequence[ServerAnswer]) -> list[ServerStatus]:
    """Return the statuses of the servers that answer now."""
    return [answer.status for answer in answers if answer.status is not None and not answer.why_silent]


def _is_former(server: MemberView, newest: ServerStatus | None) -> bool:
    """Return whether a server is not a member according to the `newest` status, as after `coord member replace`."""
    if newest is None or newest.member not in newest.members:
        return False
    if server.number is not None:
        return server.number not in newest.members
    # Each member whose address is known has an entry of its own, so a further silent address is not a member's.
    return server.why_silent in (NO_ANSWER, LATE) and all(member.client for member in newest.members.values())


def _unseen_members(answers: Sequence[ServerAnswer]) -> set[int]:
    """Return the members whose client address is not known yet."""
    return {
        member
        for answer in answers
        if answer.status is not None
        for member, known in answer.status.members.items()
        if not known.client and member != answer.status.member
    }


def _round_trips(answers: Sequence[ServerAnswer]) -> dict[int, float | None]:
    """Return the round-trip times to the other members, as measured by the newest leader."""
    newest = find_leader_status(_current_statuses(answers))
    if newest is None:
        return {}
    return {member: known.round_trip_ms for member, known in newest.members.items() if member != newest.member}
