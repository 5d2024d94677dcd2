"""Turns consecutive samples into models, with request rates and durations.

A server reports counters since its start. Rates are the differences between two samples. There is no rate without an
earlier sample, or if the server has restarted in between.
"""

import math
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from coord.cli.common.diagnosis import diagnose, lag_of, leader_status
from coord.cli.common.survey import NO_ANSWER, member_ids
from coord.cli.tui.events import MemberEvents
from coord.cli.tui.holdings import Holding, holdings_of
from coord.cli.tui.model import HIDDEN, LATE, ClusterView, MemberView, Sample, ServerAnswer
from coord.core.status import ServerStatus

KEPT: Final = 240  # samples; more than the width of any terminal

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
    requests: deque[float | None] = field(default_factory=lambda: deque(maxlen=KEPT))

    def add(self, status: ServerStatus | None) -> Activity | None:
        """Record the server's newest status, and return the server's activity since the previous status.

        Returns None if either status is missing, or if the server has restarted in between.
        """
        last, self.last = self.last, status
        if last is None or status is None or status.uptime_s <= last.uptime_s:
            self.requests.append(None)
            return None
        rate = (status.requests.received - last.requests.received) / (status.uptime_s - last.uptime_s)
        self.requests.append(rate)
        writes = status.latency.samples - last.latency.samples
        return Activity(rate, writes, status.latency.total_ms - last.latency.total_ms)


def _why_incomplete(sample: Sample) -> str:
    if sample.is_cut_short:
        return "too long, see `coord session list`"
    return HIDDEN if sample.is_filtered else ""


class Samples:
    """The state that `coord top` keeps between samples: rates, events and the last known holdings."""

    def __init__(self) -> None:
        self._rates: dict[str, Rates] = {}
        """Rates by server address."""
        self._requests: deque[float | None] = deque(maxlen=KEPT)
        self._latency_ms: deque[float | None] = deque(maxlen=KEPT)
        self._events = MemberEvents()
        self._holdings: Sequence[Holding] = ()
        self._wall_ms = 0

    def observe(self, sample: Sample) -> ClusterView:
        """Add a sample and return the new model. Samples must be in chronological order."""
        statuses = [answer.status for answer in sample.answers if answer.status is not None and not answer.why_silent]
        if statuses:  # the times of znodes and of the history are the cluster's time, whatever a member's clock says
            self._wall_ms = (leader_status(statuses) or statuses[0]).history.now_ms
        self._add_rates(sample.answers)
        for status in statuses:
            self._events.add(status.events)
        if sample.leases is not None:
            data = {path: each.data for path, each in sample.details.items()}
            tokens = {path: each.token for path, each in sample.details.items()}
            self._holdings = holdings_of(sample.leases, data, tokens)
        diagnosis = diagnose(statuses)
        known, servers = _freshest(sample.answers), self._members(sample)
        model = ClusterView(
            wall_ms=self._wall_ms,
            leader=diagnosis.leader,
            diagnosis=diagnosis if statuses and diagnosis.remedies else None,
            members=[each for each in servers if not _is_former(each, known)],
            former_addresses=[each.address for each in servers if each.address and _is_former(each, known)],
            chroot=sample.chroot,
            watches=sum(status.watches for status in statuses),
            holdings=self._holdings,
            are_holdings_old=sample.leases is None,
            why_incomplete=_why_incomplete(sample),
            requests=tuple(self._requests),
            latency_ms=tuple(self._latency_ms),
            events=self._events.newest(),
            details=sample.details,
        )
        if known is None:
            return model
        return replace(
            model,
            cluster_id=known.cluster_id or "",
            version=known.version,
            term=known.term,
            sessions=known.sessions,
            leases=known.leases,
            ephemerals=known.lease_znodes,
            znodes=known.znodes,
        )

    def _add_rates(self, answers: Sequence[ServerAnswer]) -> None:
        activities = []
        for answer in answers:
            status = None if answer.why_silent else answer.status
            if (activity := self._rates.setdefault(answer.address, Rates()).add(status)) is not None:
                activities.append(activity)
        writes = sum(each.writes for each in activities)
        self._requests.append(sum(each.requests_per_second for each in activities) if activities else None)
        self._latency_ms.append(sum(each.write_ms for each in activities) / writes if writes else None)

    def _members(self, sample: Sample) -> list[MemberView]:
        """Return one entry for each member, by number. If a member has several addresses, use the one that answers."""
        answers = sample.answers
        statuses = {answer.address: answer.status for answer in answers if answer.status is not None}
        numbers = member_ids(statuses)
        round_trips = _round_trips(answers)
        members: dict[int | str, MemberView] = {}
        for answer in sorted(answers, key=lambda answer: bool(answer.why_silent)):
            number = numbers.get(answer.address)
            if (number or answer.address) not in members:
                members[number or answer.address] = self._member(answer, number, statuses, round_trips, sample.at)
        for unseen in _unseen_members(answers) - members.keys():
            members[unseen] = MemberView(unseen, "", NEVER_SEEN)
        return sorted(members.values(), key=lambda member: (member.number or math.inf, member.address))

    def _member(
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
            lag=lag_of(status, statuses.values()),
            round_trip_ms=round_trips.get(status.member),
            requests=tuple(self._rates[answer.address].requests),
        )


def _freshest(answers: Sequence[ServerAnswer]) -> ServerStatus | None:
    """Return the status with the newest state of the cluster.

    If no server answers, return the newest of the last known statuses. Return None if no server has ever answered.
    """
    statuses = [(not answer.why_silent, answer.status) for answer in answers if answer.status is not None]
    _, status = max(statuses, key=lambda one: (one[0], one[1].term, one[1].applied_index), default=(False, None))
    return status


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
    newest = leader_status([answer.status for answer in answers if answer.status is not None and not answer.why_silent])
    if newest is None:
        return {}
    return {member: known.round_trip_ms for member, known in newest.members.items() if member != newest.member}
