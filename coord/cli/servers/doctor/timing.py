"""Checks of the timing settings by `coord doctor`, against the measured round trips and syncs.

Any voter may lead next, with any other voter in its majority. So R is the round trip of the slowest link, and F is the
sync of the slowest disk. These steps must fit into a timer:

    step                                 takes      timer
    collecting votes, first attempt      R          2 to 4 heartbeats
    collecting votes, later attempts     R          twice as long each time, up to 1 to 2 election timeouts
    answering a heartbeat                R          the election timeout
    transferring the leadership          2R + 2F    the election timeout
    renewing a read lease of the chain   2R + F     the election timeout, which is half of the lease
    moving a session to another server   4R + F     a third of the session timeout
    connecting two members, with TLS     about 4R   `coord.server.peers.links.HANDSHAKE_SECONDS`

Reads, forwarded writes and the syncs of votes have no such limit. A request is repeated if its answer is late.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from itertools import combinations
from statistics import median_low
from typing import Final, NamedTuple

from coord.cli.servers.doctor.findings import Finding, Verdict, ok, unknown, warn
from coord.core.config import TimingSettings
from coord.core.status import DurationStatistics, Part, ServerStatus, TimingStatus
from coord.server.configuration.plausibility import BUSY_STALL
from coord.server.peers.links import HANDSHAKE_SECONDS

LONGEST_ROUND_TRIP: Final = HANDSHAKE_SECONDS / 5
"""Seconds from which a round trip leaves too little time to connect two members."""

HEADROOM: Final = 1.2
"""Factor by which an advised value exceeds the need, so that the next measurement does not ask for more."""

ROUND_VALUES: Final = [step * 10**power / 1000 for power in range(8) for step in (1, 1.5, 2, 3, 4, 5, 6, 8)]
"""Seconds from which advised values are chosen, in ascending order."""


@dataclass(frozen=True, slots=True)
class LinkTiming:
    """The measured round trip between two members."""

    members: tuple[int, int]
    round_trip_ms: float
    """Median of the pings in both directions."""


@dataclass(frozen=True, slots=True)
class Syncs:
    """The measured syncs of a member's log."""

    member: int
    median_ms: float
    slow_ms: float
    """Duration of the slow syncs: a high percentile, but never the single slowest sync of several."""


def links_of(statuses: Sequence[ServerStatus]) -> list[LinkTiming]:
    """Return the links that these members have measured."""
    samples: defaultdict[tuple[int, int], list[float]] = defaultdict(list)
    for status in statuses:
        for other, known in status.members.items():
            samples[min(status.member, other), max(status.member, other)] += known.pings_ms
    return [LinkTiming(members, median_low(pings)) for members, pings in sorted(samples.items()) if pings]


def syncs_of(statuses: Sequence[ServerStatus]) -> list[Syncs]:
    """Return the syncs of the members that have written to their log."""
    return [
        Syncs(status.member, status.disk.p50_ms, _slow_ms(status.disk) or status.disk.p50_ms)
        for status in sorted(statuses, key=lambda status: status.member)
        if status.disk.p50_ms is not None
    ]


def _slow_ms(disk: DurationStatistics) -> float | None:
    """Return the highest percentile that one outlier does not change; None if there are too few samples."""
    return disk.p99_ms if disk.samples >= 100 else disk.p95_ms if disk.samples >= 20 else None


class _Need(NamedTuple):
    """Lower limits for one setting, which follow from the measurements. Durations are in seconds."""

    setting: str
    cause: str
    """Description of the measurements, with their members."""
    effect: str
    """Description of the consequences of a value below `least`."""
    least: float
    """Lowest value without a warning."""
    good: float
    """Value to advise, without headroom."""
    fails_below: float = 0.0
    """Value below which the step fails even without a further delay."""


def check_timing(statuses: Sequence[ServerStatus]) -> Iterator[Finding]:
    """Show the round trips between these members, and judge their timing settings."""
    settings = {status.member: status.timing for status in statuses if status.timing is not None}
    if not settings or all(len(status.members) < 2 for status in statuses):
        return
    links = links_of(statuses)
    yield from _check_links(links, sorted(settings))
    needs = list(_needs(statuses, links))
    advice = _advise(list(settings.values()), needs)
    # All findings have the same remedy, because a server refuses some combinations of old and new values.
    remedy = _remedy(list(settings.values()), advice)
    findings = [*_check_needs(settings, needs, remedy), *_check_differences(settings, remedy)]
    yield from findings
    if needs and not findings:
        common = next(iter(settings.values()))  # a difference between the members would be a finding
        values = ", ".join(f"{need.setting} = {_text(getattr(common, need.setting))}" for need in needs)
        yield ok("timing", f"the round trips and syncs fit into {values}")


def _check_links(links: Sequence[LinkTiming], members: Sequence[int]) -> Iterator[Finding]:
    if links:
        slowest = max(links, key=lambda link: link.round_trip_ms)
        message = f"up to {slowest.round_trip_ms:.1f} ms, between {_pair(slowest.members)}"
        finding = ok("round trips", message)
        if slowest.round_trip_ms >= LONGEST_ROUND_TRIP * 1000:
            effect = f"members must connect within {HANDSHAKE_SECONDS:g} s, which no setting changes"
            finding = warn("round trips", f"{message}; {effect}", "repair the network, or move one of these members")
        yield replace(finding, details=tuple(f"{_pair(link.members)}: {link.round_trip_ms:.1f} ms" for link in links))
    measured = {link.members for link in links}
    if missing := [_pair(pair) for pair in combinations(members, 2) if pair not in measured]:
        yield unknown("round trips", f"no ping was answered between {', '.join(missing)}", "see `coord member list`")


def _needs(statuses: Sequence[ServerStatus], links: Sequence[LinkTiming]) -> Iterator[_Need]:
    """Yield the demands of the table in the module's docstring. Learners take no part in elections."""
    voters = {number for one in statuses for number, known in one.members.items() if known.part is not Part.LEARNER}
    syncs = {each.member: each.median_ms for each in syncs_of(statuses)}
    voting_links = [link for link in links if voters.issuperset(link.members)]
    if voting_links:
        trip, _, cause = _slowest(voting_links, {})
        yield _Need("heartbeat", cause, "the first attempt of an election may fail", least=trip / 2, good=trip)

        trip, sync, cause = _slowest(voting_links, {member: ms for member, ms in syncs.items() if member in voters})
        transfer = 2 * (trip + sync)
        least = 2 * transfer  # load and lost packets add to the measured times
        effect = f"below {_text(least)}, leadership transfers can fail, and a delay can cause an election"
        yield _Need("election", cause, effect, least, good=least, fails_below=transfer)
    if links:
        trip, sync, cause = _slowest(links, syncs)
        least = 3 * (4 * trip + sync)
        effect = f"a session with a timeout below {_text(least)} can expire when its server fails"
        yield _Need("min_session", cause, effect, least, good=least)


def _slowest(links: Sequence[LinkTiming], syncs_ms: Mapping[int, float]) -> tuple[float, float, str]:
    """Return the longest round trip and the longest sync in seconds, and a description of both."""
    link = max(links, key=lambda link: link.round_trip_ms)
    cause = f"a round trip between {_pair(link.members)} takes {link.round_trip_ms:.1f} ms"
    if syncs_ms:
        member = max(syncs_ms, key=lambda member: syncs_ms[member])
        cause += f", and a sync of member {member} takes {syncs_ms[member]:.1f} ms"
    return link.round_trip_ms / 1000, max(syncs_ms.values(), default=0.0) / 1000, cause


def _advise(settings: Sequence[TimingStatus], needs: Sequence[_Need]) -> TimingStatus:
    """Return the settings for all members: the most common values, raised where they are too low."""
    values = {}
    for name in asdict(settings[0]):
        counts = Counter(getattr(each, name) for each in settings)
        values[name] = max((count, value) for value, count in counts.items())[1]
    for need in needs:
        if values[need.setting] < need.least:
            # The measurements do not show the stalls of a busy machine, for which the defaults leave room.
            values[need.setting] = max(_round_up(need.good * HEADROOM), getattr(TimingSettings(), need.setting))
    values["election"] = max(values["election"], BUSY_STALL)
    # The proportions that a server demands, or warns of (`coord.server.configuration`).
    for name, factor, base in (
        ("election", 4, "heartbeat"),
        ("min_session", 3, "election"),
        ("max_session", 1, "min_session"),
    ):
        if values[name] < factor * values[base]:
            values[name] = _round_up(factor * values[base])
    return TimingStatus(**values)


def _round_up(seconds: float) -> float:
    return next((value for value in ROUND_VALUES if value >= seconds), seconds)


def _remedy(settings: Sequence[TimingStatus], advice: TimingStatus) -> str:
    """Return the flags that give all members the advised settings."""
    flags = []
    for name, value in asdict(advice).items():
        if any(getattr(each, name) != value for each in settings):
            flag = name.replace("_", "-")
            flags.append(f"--{flag} {_value(name, value).replace(' ', '')}")
    return f"restart the members one at a time with {' '.join(flags)}, or with these values in [timing]"


def _check_needs(settings: Mapping[int, TimingStatus], needs: Sequence[_Need], remedy: str) -> Iterator[Finding]:
    for need in needs:
        short = {member: each for member, each in settings.items() if getattr(each, need.setting) < need.least}
        if short:
            fails = any(getattr(each, need.setting) < need.fails_below for each in short.values())
            message = f"{_values(short, need.setting)} is too short: {need.cause}"
            verdict = Verdict.BAD if fails else Verdict.WARN
            yield Finding(f"timing.{need.setting}", verdict, message, remedy, (need.effect,))


def _check_differences(settings: Mapping[int, TimingStatus], remedy: str) -> Iterator[Finding]:
    for name in asdict(next(iter(settings.values()))):
        if len({getattr(each, name) for each in settings.values()}) > 1:
            yield warn(f"timing.{name}", f"the members differ: {_values(settings, name)}", remedy)


def _values(settings: Mapping[int, TimingStatus], name: str) -> str:
    """Describe the values of a setting, as in "500 ms on members 1, 2 and 2 s on member 3"."""
    members: defaultdict[str, list[str]] = defaultdict(list)
    for member, each in sorted(settings.items()):
        members[_value(name, getattr(each, name))].append(str(member))
    return " and ".join(f"{value} on member{'s' * (len(ids) > 1)} {', '.join(ids)}" for value, ids in members.items())


def _value(name: str, value: float) -> str:
    return str(value) if name == "max_clock_drift" else _text(value)


def _text(seconds: float) -> str:
    return f"{seconds * 1000:.4g} ms" if seconds < 1 else f"{round(seconds, 3):.10g} s"


def _pair(members: tuple[int, int]) -> str:
    return f"members {members[0]} and {members[1]}"
