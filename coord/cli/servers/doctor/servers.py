"""Checks of a cluster's servers by `coord doctor`: `probe_cluster` queries them, and `check_servers` evaluates that."""

import statistics
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

import trio

from coord.admin import Admin
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.diagnosis import MAX_LAG, compute_lag, diagnose, find_leader_status, max_silence_ms
from coord.cli.common.exit_codes import AUTH_PLACES
from coord.cli.common.formatting import quantity
from coord.cli.common.survey import (
    LOGIN_NEEDED,
    NO_MEMBER,
    NO_MEMBER_REMEDY,
    NOT_COORD,
    OTHER_CLUSTER,
    OTHER_CLUSTER_REMEDY,
    StatusAnswer,
    ask_cluster,
    find_main_cluster_id,
    find_member_addresses,
)
from coord.cli.servers.doctor.certificates import check_served_certificates
from coord.cli.servers.doctor.findings import Finding, Verdict, bad, ok, unknown, warn
from coord.cli.servers.doctor.handshake import diagnose_connection
from coord.cli.servers.doctor.machine import evaluate_median_sync
from coord.cli.servers.doctor.security import check_security
from coord.core.state.znodes.quotas import NEARLY_FULL
from coord.core.status import HistoryCopy, Part, Role, SecuritySetting, ServerStatus
from coord.version import __version__
from coord_client import Client
from coord_client._runtime.concurrency import for_each
from coord_protocol.address import Address
from coord_protocol.errors import CoordError, NoAuth

MIN_HISTORY_HOURS: Final = 24  # an operator must be able to look at last night
PROBE_TIMEOUT: Final = 2.0  # seconds; timeout of each step in probing one server
ROUND_TRIPS: Final = 7
MIN_ELECTION_ROUND_TRIPS: Final = 4  # a leadership transfer takes two round trips, and load can double them
SLOW_ROUND_TRIP: Final = 0.1  # seconds; acquiring and releasing a lock takes four round trips
MAX_CLOCK_SKEW: Final = 1.0  # seconds of clock difference above which logs of two machines cannot be compared
FULL: Final = 0.99  # fraction of the limit; writes are refused shortly before the state reaches its limit


@dataclass(slots=True)
class Probe:
    """Answers of one server, and their timing."""

    address: Address
    failure: Finding | None = None
    """Finding that says why the server could not be probed, or opens no session; None if there is no such problem."""

    needs_login: bool = False
    """Whether the server has refused this command because it requires a login."""

    mntr: dict[str, str] = field(default_factory=dict)
    """Output of `mntr`; empty if the server does not answer it."""

    round_trip: float | None = None
    """Median duration of a read in seconds; None if the server opened no session."""

    skew: float | None = None
    """Seconds by which the server's wall clock is ahead of this machine's clock; None if unknown."""

    status: ServerStatus | None = None
    """Status of a coord server; None for a plain ZooKeeper."""

    @property
    def has_opened_session(self) -> bool:
        return self.round_trip is not None

    @property
    def version(self) -> str | None:
        if self.status is not None:
            return f"coord {self.status.version}"
        reported = self.mntr.get("zk_version")
        if not reported:
            return None
        release, _, _ = reported.partition("-")
        return f"ZooKeeper {release}"


async def probe_cluster(cluster: ClusterOptions) -> list[Probe]:
    """Survey the cluster. Then measure each server that has answered, and find out why the others have not."""
    answers = await ask_cluster(cluster.addresses, cluster.fetch_status)
    probes = {answer.address: Probe(answer.address, status=answer.status) for answer in answers}
    connect_timeout = _choose_connect_timeout(answers)

    async def examine(answer: StatusAnswer) -> None:
        probe = probes[answer.address]
        if answer.status is not None or answer.why_no_status == NOT_COORD:
            await _measure(cluster, probe, connect_timeout)
        else:
            probe.needs_login = answer.why_no_status == LOGIN_NEEDED
            probe.failure = await _explain(cluster, answer)

    await for_each(answers, examine)
    return list(probes.values())


def _choose_connect_timeout(answers: Iterable[StatusAnswer]) -> float:
    """Return the number of seconds to wait for a server to open a session."""
    max_round_trip_ms = 0.0
    for answer in answers:
        if answer.status is not None:
            for info in answer.status.members.values():
                max_round_trip_ms = max(max_round_trip_ms, info.round_trip_ms or 0.0)
    # A new session takes up to two writes, each with up to two round trips between the members.
    return PROBE_TIMEOUT + 4 * max_round_trip_ms / 1000


async def _explain(cluster: ClusterOptions, answer: StatusAnswer) -> Finding:
    """Return the finding for a server without a usable status."""
    check = f"server {answer.address}"
    if answer.why_no_status == OTHER_CLUSTER:
        return bad(check, answer.problem, OTHER_CLUSTER_REMEDY)
    if answer.why_no_status == LOGIN_NEEDED:
        if cluster.auth:
            remedy = (
                "correct the credentials in the profile, COORD_AUTH or --auth; the server logs why the 'login failed'"
            )
        else:
            remedy = f"as required_auth demands, give --tls-cert, or put a login (sasl:USER:PASSWORD) in {AUTH_PLACES}"
        return bad(check, str(answer.error), remedy)

    finding = await trio.to_thread.run_sync(
        diagnose_connection, answer.address, cluster.tls, PROBE_TIMEOUT, abandon_on_cancel=True
    )
    if answer.why_no_status == NO_MEMBER:
        return replace(finding, remedy=f"{NO_MEMBER_REMEDY}; otherwise {finding.remedy}")
    return finding


async def _find_direct_address(cluster: ClusterOptions, probe: Probe) -> Address:
    """Return the advertised address if the member answers there, because `probe.address` may be a load balancer."""
    status = probe.status
    if status is None:
        return probe.address

    advertised = find_member_addresses([status]).get(status.member, probe.address)
    if advertised != probe.address:
        with suppress(CoordError):
            status_there = await cluster.fetch_status(advertised, awaits_election=False)
            if status_there.cluster_id == status.cluster_id and status_there.member == status.member:
                return advertised
    return probe.address


async def _measure(cluster: ClusterOptions, probe: Probe, timeout: float) -> None:
    """Fill in the measurements of a server. `timeout` is the number of seconds to wait for a new session."""
    direct = await _find_direct_address(cluster, probe)
    with suppress(CoordError):  # if the server has failed since the survey, the session below fails too
        await _measure_clock(cluster.at(direct), probe)
    with suppress(OSError):
        probe.mntr = await cluster.monitor(direct, PROBE_TIMEOUT)

    if probe.status is not None and probe.status.leader is None:
        return  # a server without a leader opens no session
    try:
        async with cluster.at(probe.address).connect(session_timeout=2 * timeout, connect_timeout=timeout) as client:
            probe.round_trip = await _measure_round_trip(client)
            await _refresh_disk_status(client, probe)
    except CoordError, trio.TooSlowError:
        probe.failure = bad(
            f"server {probe.address}",
            f"it answers, but serves no session within {timeout:.2g} s",
            "its log has the reason, such as a full or stalled disk, a large lag, or a limit that is reached",
        )


async def _refresh_disk_status(client: Client, probe: Probe) -> None:
    """Read the disk latency again, now that the new session has made even an idle server sync its log."""
    if probe.status is None:
        return
    with trio.fail_after(PROBE_TIMEOUT):
        status = await Admin(client).status()
        if status.member == probe.status.member:
            probe.status = replace(probe.status, disk=status.disk)


async def _measure_clock(server: ClusterOptions, probe: Probe) -> None:
    """Set `probe.skew`, assuming that the server reads its clock halfway through the round trip."""
    if probe.status is None:
        return
    async with server.connect(status_only=True, connect_timeout=PROBE_TIMEOUT) as client:
        with trio.move_on_after(PROBE_TIMEOUT):
            sent_at = time.time()
            status = await Admin(client).status()
            midpoint = (sent_at + time.time()) / 2
            probe.skew = status.wall_ms / 1000 - midpoint


async def _measure_round_trip(client: Client) -> float:
    """Return the median duration of a read, in seconds."""
    durations = []
    with trio.fail_after(PROBE_TIMEOUT):
        for _ in range(ROUND_TRIPS):
            begin = trio.current_time()
            with suppress(NoAuth):  # a refusal takes a round trip, too
                await client.exists("/")
            durations.append(trio.current_time() - begin)
    return statistics.median(durations)


def check_servers(probes: Sequence[Probe]) -> Iterator[Finding]:
    """Evaluate the answers of all servers, and yield the findings."""
    yield from _check_reachability(probes)
    yield from _check_versions(probes)

    statuses = [probe.status for probe in probes if probe.status is not None]
    if statuses:
        yield from _check_quorum(statuses)
        cluster_id = find_main_cluster_id(statuses)
        if cluster_id is not None:
            yield ok("cluster", cluster_id)

        status_by_member = {status.member: status for status in statuses}  # a member may answer at several addresses
        distinct_statuses = list(status_by_member.values())
        yield from check_served_certificates(distinct_statuses)
        yield from check_security(distinct_statuses)
        yield from _check_required_auth(probes)
    elif any(probe.has_opened_session for probe in probes):
        yield unknown(
            "members", "a plain ZooKeeper does not report its leader, disk latency and clock",
            "ask each server: echo srvr | nc HOST PORT",
        )  # fmt: skip

    for probe in probes:
        if probe.status is not None:
            yield from _check_own_status(probe.address, probe.status)
        yield from _check_open_files(probe)
    yield from _check_clocks(probes)


def _check_reachability(probes: Sequence[Probe]) -> Iterator[Finding]:
    for probe in probes:
        check = f"server {probe.address}"
        if probe.failure is not None:
            yield probe.failure
        elif probe.round_trip is None:
            assert probe.status is not None, "only a server without a leader is not asked for a session"
            yield _check_leaderless(check, probe.status)
        elif probe.round_trip >= SLOW_ROUND_TRIP:
            yield warn(
                check,
                f"a round trip takes {probe.round_trip * 1000:.1f} ms; acquiring and releasing a lock takes four",
                "check the network to the server, and the server's load",
            )
        else:
            yield ok(check, f"a round trip takes {probe.round_trip * 1000:.1f} ms")


def _check_required_auth(probes: Sequence[Probe]) -> Iterator[Finding]:
    """Warn if some members require a login and others do not.

    `check_security` cannot see this difference, because a server that refuses this command reports no status.
    """
    no_login = SecuritySetting(name="required_auth", value="not set")
    strict = [str(probe.address) for probe in probes if probe.needs_login]
    lax = [str(probe.address) for probe in probes if probe.status and no_login in probe.status.security.settings]
    if strict and lax:
        message = f"the members differ in required_auth: set at {', '.join(strict)}; not set at {', '.join(lax)}"
        yield warn("security", message, "give all members the same value")


def _check_leaderless(check: str, status: ServerStatus) -> Finding:
    if status.role is Role.REMOVED:
        remedy = "stop it, and correct --servers; but if `coord member list` shows it, let it catch up"
        return bad(check, f"member {status.member} is not in the cluster according to its log", remedy)
    if status.role is Role.JOINING:
        return bad(check, f"member {status.member} waits to join a cluster", "announce it with `coord member add`")
    remedy = "if the finding `quorum` is not ok, follow its advice; otherwise see this member's log"
    return bad(check, f"member {status.member} knows no leader, and so opens no sessions", remedy)


def _check_versions(probes: Sequence[Probe]) -> Iterator[Finding]:
    versions = sorted({probe.version for probe in probes if probe.version is not None})
    runs_other_release = any(version.startswith("coord ") and version != f"coord {__version__}" for version in versions)
    if len(versions) > 1:
        reported = "; ".join(f"{probe.address} runs {probe.version}" for probe in probes if probe.version is not None)
        yield warn("versions", reported, "finish the upgrade, so that all members run the same release")
    elif runs_other_release:
        yield warn(
            "versions",
            f"the servers run {versions[0]}, but this command is version {__version__}",
            "upgrade the older of them",
        )
    elif versions:
        yield ok("versions", f"{versions[0]} everywhere")
    elif any(probe.has_opened_session for probe in probes):
        yield unknown("versions", "ZooKeeper does not report it", "add mntr to its 4lw.commands.whitelist")


def _check_quorum(statuses: Sequence[ServerStatus]) -> Iterator[Finding]:
    """Yield the diagnosis of the quorum, followed by the checks that apply only while the cluster has a leader."""
    diagnosis = diagnose(statuses)
    if diagnosis.leader is None:
        verdict = Verdict.BAD
    elif diagnosis.remedies:
        verdict = Verdict.WARN
    else:
        verdict = Verdict.OK
    yield Finding("quorum", verdict, diagnosis.summary, "; ".join(diagnosis.remedies), diagnosis.details)
    if diagnosis.leader is None:
        return

    with_leader = [status for status in statuses if status.leader is not None]
    newest = max(with_leader, key=lambda status: (status.term, status.applied_index))
    yield from _check_leader(diagnosis.leader, with_leader, newest)

    voters = [info for info in newest.members.values() if info.part is Part.VOTER]
    yield _check_voters(len(voters))

    leader = find_leader_status(statuses)
    if leader is not None:
        yield from _check_silent_members(leader, statuses)
        yield from _check_round_trips(leader)
    yield _check_lag(with_leader)
    yield _check_state(newest)


def _check_leader(leader: int, statuses: Sequence[ServerStatus], newest: ServerStatus) -> Iterator[Finding]:
    """Check that all `statuses` name the same leader, and that it does not lead against its own setting."""
    if any(status.leader != leader for status in statuses):
        reported = ", ".join(f"member {status.member}: {status.leader}" for status in statuses)
        remedy = (
            "ask again, as an election may be under way; if the problem persists, check the links between the members"
        )
        yield bad("leader", f"members report different leaders ({reported})", remedy)
        return
    yield ok("leader", f"member {leader} in term {newest.term}")

    voters = {number: info for number, info in newest.members.items() if info.part is Part.VOTER}
    leader_avoids_leadership = leader in voters and voters[leader].avoids_leadership
    has_willing_voter = any(not info.avoids_leadership for info in voters.values())
    if leader_avoids_leadership and has_willing_voter:
        remedy = "it hands over when another voter has caught up; `coord status` shows which members lag"
        yield warn("leader", f"member {leader} leads, although it avoids the leadership", remedy)


def _check_voters(count: int) -> Finding:
    """Check the number of voters: a single voter survives no failure, and an even number gains nothing."""
    tolerated_failures = (count - 1) // 2
    if count == 1:
        return warn("voters", "only one voter: its failure stops the cluster", "run three, on three machines")
    if count % 2 == 0:
        return warn(
            "voters",
            f"{count} voters tolerate the loss of {tolerated_failures}, as do {count - 1}, but each write waits for"
            " one more voter",
            f"run {count - 1} or {count + 1}",
        )
    return ok("voters", f"{count}, of which {count - tolerated_failures} must run")


def _check_silent_members(leader: ServerStatus, statuses: Sequence[ServerStatus]) -> Iterator[Finding]:
    """Report the members that the leader has not heard from. Only the leader is in constant contact with them all."""
    for number, member in leader.members.items():
        if member.silent_ms is None or member.silent_ms <= max_silence_ms(leader):
            continue

        message = f"the leader has not heard from it for {member.silent_ms / 1000:.1f} s"
        if member.link_problem:
            message += f": {member.link_problem}"
        is_running = member.is_linked or any(status.member == number for status in statuses)
        first_step = "see its log, and" if is_running else "start it, or"
        yield bad(f"member {number}", message, f"{first_step} check that the leader reaches it at {member.peer}")


def _check_round_trips(leader: ServerStatus) -> Iterator[Finding]:
    """Compare the election timeout with the latest heartbeat round trip to the farthest voter that still answers."""
    round_trips_ms = {}
    for number, info in leader.members.items():
        is_answering = (info.silent_ms or 0) <= max_silence_ms(leader)
        if info.part is not Part.LEARNER and info.round_trip_ms and is_answering:
            round_trips_ms[number] = info.round_trip_ms
    if not round_trips_ms or not leader.election_timeout_ms:
        return

    farthest = max(round_trips_ms, key=lambda number: round_trips_ms[number])
    max_round_trip_ms = round_trips_ms[farthest]
    message = f"up to {max_round_trip_ms:.1f} ms, between the leader and member {farthest}"
    if leader.election_timeout_ms < MIN_ELECTION_ROUND_TRIPS * max_round_trip_ms:
        yield warn(
            "round trips",
            f"{message}: with timing.election = {leader.election_timeout_ms:g}ms, a delay can cause an election",
            "if the round trip stays so long, set timing.heartbeat to it, timing.election to 5 times it, and"
            " timing.min_session to 20 times it, on all members",
        )
    else:
        yield ok("round trips", message)


def _check_lag(statuses: Sequence[ServerStatus]) -> Finding:
    lags = {status.member: compute_lag(status, statuses) for status in statuses}
    slowest = max(lags, key=lambda member: lags[member])
    max_lag = lags[slowest]
    if max_lag > MAX_LAG:
        return warn(
            "lag",
            f"member {slowest} is {max_lag:,} entries behind",
            "it is catching up after a start, or its disk or processor is too slow for the load",
        )
    return ok("lag", f"at most {quantity(max_lag, 'entry', 'entries')}")


def _check_state(status: ServerStatus) -> Finding:
    used = status.state_bytes
    limit = status.max_state_bytes
    if not limit:
        return unknown("state", "the server does not report the size of its state")

    message = f"znodes and leases take {used:,} of {limit:,} bytes"
    remedy = "delete znodes, or raise limits.max_state_bytes on all members"
    if used >= limit * FULL:
        return bad("state", f"{message}: new znodes and locks are refused", remedy)
    if used > limit * NEARLY_FULL:
        return warn("state", f"{message}: at the limit, new znodes and locks are refused", remedy)
    return ok("state", message)


def _check_own_status(address: Address, status: ServerStatus) -> Iterator[Finding]:
    """Check what a server reports about itself: its settings, its disk, its peer address and its history."""
    for warning in status.setting_warnings:
        yield warn(f"{warning.table} of {address}", warning.text, warning.remedy)
    yield _check_disk(f"disk of {address}", status)
    yield from _check_peer_address(f"peer address of {address}", status)
    yield from _check_history(f"history of {address}", status)


def _check_peer_address(check: str, status: ServerStatus) -> Iterator[Finding]:
    """Warn if a member's peer address is its client address. Any other unexpected address may be a proxy or NAT."""
    info = status.members.get(status.member)
    if info is not None and info.peer and info.peer == info.client:
        message = f"the peer address of member {status.member} is its client address, {info.client}"
        yield warn(check, message, f"run `coord member move {status.member} HOST:PEERPORT`")


def _check_open_files(probe: Probe) -> Iterator[Finding]:
    open_files = int(probe.mntr.get("zk_open_file_descriptor_count", 0))
    limit = int(probe.mntr.get("zk_max_file_descriptor_count", 0))
    if limit <= 0:
        return

    check = f"open files of {probe.address}"
    usage = f"{open_files:,} of {limit:,}"
    if open_files > limit * NEARLY_FULL:
        remedy = "raise its limit (LimitNOFILE in its systemd unit), or find the leaking client: `coord session list`"
        yield bad(check, f"{usage}: it will soon refuse new clients", remedy)
    else:
        yield ok(check, usage)


def _check_disk(check: str, status: ServerStatus) -> Finding:
    if status.is_disk_full:
        message = f"the disk of member {status.member} is full; writes that need space fail unless a majority has room"
        remedy = "delete znodes, delete other files than the server's, or enlarge the volume; check the inodes too"
        return bad(check, message, remedy)
    if status.hung_disk_s:
        message = (
            f"member {status.member} has synced nothing for {status.hung_disk_s:.0f} s, and so is not part of a quorum"
        )
        return bad(check, message, "check its volume, and stop no other member")
    if status.disk.p50_ms is None:
        return unknown(check, "no data: it has not synced anything yet")

    message = f"a sync of member {status.member} usually takes {status.disk.p50_ms:.2f} ms"
    return evaluate_median_sync(check, message, status.disk.p50_ms)


def _check_history(check: str, status: ServerStatus) -> Iterator[Finding]:
    """Warn if the size limit has cut the history short, or if the member is still copying the history.

    A history that is short because it is new or was erased gets no warning.
    """
    history = status.history
    hours = (history.now_ms - history.since_ms) / 3_600_000
    is_age_known = history.since_ms and history.jump_zxid <= history.zxid  # times before a jump are not comparable
    is_nearly_full = history.bytes > history.max_bytes * NEARLY_FULL
    if is_age_known and hours < MIN_HISTORY_HOURS and is_nearly_full:
        yield warn(
            check,
            f"it reaches back only {hours:.1f} hours, because it has nearly its {history.max_bytes:,} bytes",
            "raise history.max_bytes, or write large values less often",
        )

    if history.copy is HistoryCopy.RUNNING:
        message = f"member {status.member} still asks the other members for older changes"
        yield warn(check, message, "keep the other members until `coord status` shows the end")


def _check_clocks(probes: Sequence[Probe]) -> Iterator[Finding]:
    skews = {probe.address: probe.skew for probe in probes if probe.skew is not None}
    if not skews:
        return

    worst_address = max(skews, key=lambda address: abs(skews[address]))
    skew = skews[worst_address]
    direction = "ahead of" if skew > 0 else "behind"
    message = f"{worst_address} is {abs(skew):.2f} s {direction} this machine"
    if abs(skew) >= MAX_CLOCK_SKEW:
        yield warn(
            "clocks",
            f"{message}; leases do not depend on it, but times in logs and znodes do",
            "run an NTP client (chrony, systemd-timesyncd) on both",
        )
    else:
        yield ok("clocks", message)
