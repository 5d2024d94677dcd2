"""Checks of a cluster's servers by `coord doctor`: the queries, and how the answers are judged."""

import statistics
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

import trio

from coord.admin import Admin
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.diagnosis import MAX_LAG, diagnose, lag_of, leader_status, max_silence_ms
from coord.cli.common.exit_codes import AUTH_PLACES
from coord.cli.common.survey import (
    LOGIN_NEEDED,
    NO_MEMBER,
    NO_MEMBER_REMEDY,
    NOT_COORD,
    OTHER_CLUSTER,
    OTHER_CLUSTER_REMEDY,
    StatusAnswer,
    ask_cluster,
    main_cluster_id,
    member_addresses,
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
    def version(self) -> str | None:
        if self.status is not None:
            return f"coord {self.status.version}"
        reported = self.mntr.get("zk_version")
        return f"ZooKeeper {reported.partition('-')[0]}" if reported else None


async def probe_cluster(cluster: ClusterOptions) -> list[Probe]:
    """Survey the cluster. Then measure each server that has answered, and find out why the others have not."""
    answers = await ask_cluster(cluster.addresses, cluster.status_of)
    probes = {answer.address: Probe(answer.address, status=answer.status) for answer in answers}
    # A new session takes up to two writes, each with up to two round trips between the members.
    members = [known for answer in answers if answer.status is not None for known in answer.status.members.values()]
    session_wait = PROBE_TIMEOUT + 4 * max((known.round_trip_ms or 0.0 for known in members), default=0.0) / 1000

    async def examine(answer: StatusAnswer) -> None:
        if answer.status is not None or answer.why_no_status == NOT_COORD:
            await _measure(cluster, probes[answer.address], session_wait)
        else:
            probes[answer.address].needs_login = answer.why_no_status == LOGIN_NEEDED
            probes[answer.address].failure = await _explain(cluster, answer)

    await for_each(answers, examine)
    return list(probes.values())


def _members(probes: Iterable[Probe]) -> dict[int, ServerStatus]:
    return {probe.status.member: probe.status for probe in probes if probe.status is not None}


async def _explain(cluster: ClusterOptions, answer: StatusAnswer) -> Finding:
    """Return the finding for a server without a usable status."""
    check = f"server {answer.address}"
    if answer.why_no_status == OTHER_CLUSTER:
        return bad(check, answer.problem, OTHER_CLUSTER_REMEDY)
    if answer.why_no_status == LOGIN_NEEDED:
        remedy = f"as required_auth demands, give --tls-cert, or put a login (sasl:USER:PASSWORD) in {AUTH_PLACES}"
        if cluster.auth:
            remedy = (
                "correct the credentials in the profile, COORD_AUTH or --auth; the server logs why the 'login failed'"
            )
        return bad(check, str(answer.error), remedy)
    found = await trio.to_thread.run_sync(
        diagnose_connection, answer.address, cluster.tls, PROBE_TIMEOUT, abandon_on_cancel=True
    )
    if answer.why_no_status == NO_MEMBER:
        return replace(found, remedy=f"{NO_MEMBER_REMEDY}; otherwise {found.remedy}")
    return found


async def _direct_address(cluster: ClusterOptions, probe: Probe) -> Address:
    """Return the advertised address if the member answers there, because `probe.address` may be a load balancer."""
    if (known := probe.status) is not None:
        advertised = member_addresses([known]).get(known.member, probe.address)
        if advertised != probe.address:
            with suppress(CoordError):
                found = await cluster.status_of(advertised, awaits_election=False)
                if (found.cluster_id, found.member) == (known.cluster_id, known.member):
                    return advertised
    return probe.address


async def _measure(cluster: ClusterOptions, probe: Probe, timeout: float) -> None:
    """Fill in the measurements of a server. `timeout` is the number of seconds to wait for a new session."""
    direct = await _direct_address(cluster, probe)
    with suppress(CoordError):  # if the server has failed since the survey, the session below fails too
        await _measure_clock(cluster.at(direct), probe)
    with suppress(OSError):
        probe.mntr = await cluster.monitor(direct, PROBE_TIMEOUT)
    if probe.status is not None and probe.status.leader is None:
        return
    try:
        async with cluster.at(probe.address).connect(session_timeout=2 * timeout, connect_timeout=timeout) as client:
            probe.round_trip = await _round_trip(client)
            if probe.status is not None:  # the new session has made even an idle server sync its log
                with trio.fail_after(PROBE_TIMEOUT):
                    if (status := await Admin(client).status()).member == probe.status.member:
                        probe.status = replace(probe.status, disk=status.disk)
    except (CoordError, trio.TooSlowError):
        probe.failure = bad(
            f"server {probe.address}",
            f"it answers, but serves no session within {timeout:.2g} s",
            "its log has the reason, such as a full or stalled disk, a large lag, or a limit that is reached",
        )


async def _measure_clock(server: ClusterOptions, probe: Probe) -> None:
    if probe.status is None:
        return
    async with server.connect(status_only=True, connect_timeout=PROBE_TIMEOUT) as client:
        with trio.move_on_after(PROBE_TIMEOUT):
            before = time.time()
            wall_ms = (await Admin(client).status()).wall_ms
            probe.skew = wall_ms / 1000 - (before + time.time()) / 2


async def _round_trip(client: Client) -> float:
    taken = []
    with trio.fail_after(PROBE_TIMEOUT):
        for _ in range(ROUND_TRIPS):
            begin = trio.current_time()
            with suppress(NoAuth):  # a refusal takes a round trip, too
                await client.exists("/")
            taken.append(trio.current_time() - begin)
    return statistics.median(taken)


# Judgement of the answers.


def check_servers(probes: Sequence[Probe]) -> Iterator[Finding]:
    """Judge the answers of all servers, and yield the findings."""
    yield from _check_reachability(probes)
    yield from _check_versions(probes)
    statuses = [probe.status for probe in probes if probe.status is not None]
    if statuses:
        yield from _check_quorum(statuses)
        if (cluster_id := main_cluster_id(statuses)) is not None:
            yield ok("cluster", cluster_id)
        yield from check_served_certificates(list(_members(probes).values()))
        yield from check_security(list(_members(probes).values()))
        yield from _check_refusals(probes)
    elif any(probe.round_trip is not None for probe in probes):
        yield unknown(
            "members", "a plain ZooKeeper does not report its leader, disk latency and clock",
            "ask each server: echo srvr | nc HOST PORT",
        )  # fmt: skip
    for probe in probes:
        yield from _check_resources(probe)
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


def _check_refusals(probes: Sequence[Probe]) -> Iterator[Finding]:
    """Report a server that requires a login, and so gives no status to compare, beside members that require none."""
    no_login = SecuritySetting(name="required_auth", value="not set")
    strict = [str(probe.address) for probe in probes if probe.needs_login]
    lax = [str(probe.address) for probe in probes if probe.status and no_login in probe.status.security.settings]
    if strict and lax:
        message = f"the members differ in required_auth: set at {', '.join(strict)}; not set at {', '.join(lax)}"
        yield warn("security", message, "give all members the same value")


def _check_leaderless(check: str, status: ServerStatus) -> Finding:
    if status.role is Role.REMOVED:
        return bad(check, f"member {status.member} is not in the cluster any more", "stop it, and correct --servers")
    if status.role is Role.JOINING:
        return bad(check, f"member {status.member} waits to join a cluster", "announce it with `coord member add`")
    return bad(check, f"member {status.member} knows no leader, and so opens no sessions", "see the finding `quorum`")


def _check_versions(probes: Sequence[Probe]) -> Iterator[Finding]:
    versions = sorted({probe.version for probe in probes if probe.version is not None})
    if len(versions) > 1:
        reported = "; ".join(f"{probe.address} runs {probe.version}" for probe in probes if probe.version is not None)
        yield warn("versions", reported, "finish the upgrade, so that all members run the same release")
    elif versions and versions[0].startswith("coord ") and versions[0] != f"coord {__version__}":
        yield warn(
            "versions",
            f"the servers run {versions[0]}, but this command is version {__version__}",
            "upgrade the older of them",
        )
    elif versions:
        yield ok("versions", f"{versions[0]} everywhere")
    elif any(probe.round_trip is not None for probe in probes):
        yield unknown("versions", "ZooKeeper does not report it", "add mntr to its 4lw.commands.whitelist")


def _check_quorum(statuses: Sequence[ServerStatus]) -> Iterator[Finding]:
    """Yield the diagnosis, and the checks that have a meaning only while the cluster has a leader."""
    diagnosis = diagnose(statuses)
    verdict = Verdict.BAD if diagnosis.leader is None else Verdict.WARN if diagnosis.remedies else Verdict.OK
    yield Finding("quorum", verdict, diagnosis.summary, "; ".join(diagnosis.remedies), diagnosis.details)
    if diagnosis.leader is None:
        return
    led = [status for status in statuses if status.leader is not None]
    newest = max(led, key=lambda status: (status.term, status.applied_index))
    if any(status.leader != diagnosis.leader for status in led):
        reported = ", ".join(f"member {status.member}: {status.leader}" for status in led)
        remedy = (
            "ask again, as an election may be under way; if the problem persists, check the links between the members"
        )
        yield bad("leader", f"members report different leaders ({reported})", remedy)
    else:
        yield ok("leader", f"member {diagnosis.leader} in term {newest.term}")
        voters = {number: known for number, known in newest.members.items() if known.part is Part.VOTER}
        avoiding = [number for number, known in voters.items() if known.avoids_leadership]
        if diagnosis.leader in avoiding and len(avoiding) < len(voters):
            remedy = "it hands over when another voter has caught up; `coord status` shows which members lag"
            yield warn("leader", f"member {diagnosis.leader} leads, although it avoids the leadership", remedy)
    yield _check_voters(sum(known.part is Part.VOTER for known in newest.members.values()))
    if (leader := leader_status(statuses)) is not None:
        yield from _check_members(leader, statuses)
        yield from _check_round_trips(leader)
    yield _check_lag(led)
    yield _check_state(newest)


def _check_voters(count: int) -> Finding:
    """Judge the number of voters: a single voter survives no failure, and an even number gains nothing."""
    survived = (count - 1) // 2
    if count == 1:
        return warn("voters", "only one voter: its failure stops the cluster", "run three, on three machines")
    if count % 2 == 0:
        return warn(
            "voters",
            f"{count} voters tolerate the loss of {survived}, as do {count - 1}, but each write waits for one more "
            "voter",
            f"run {count - 1} or {count + 1}",
        )
    return ok("voters", f"{count}, of which {count - survived} must run")


def _check_members(leader: ServerStatus, statuses: Sequence[ServerStatus]) -> Iterator[Finding]:
    """Report the members that the leader has not heard from. Only the leader is in constant contact with all
    members."""
    for number, member in leader.members.items():
        if member.silent_ms is not None and member.silent_ms > max_silence_ms(leader):
            reason = f": {member.link_problem}" if member.link_problem else ""
            runs = member.is_linked or any(status.member == number for status in statuses)
            yield bad(
                f"member {number}",
                f"the leader has not heard from it for {member.silent_ms / 1000:.1f} s{reason}",
                f"{'see its log, and' if runs else 'start it, or'} check that the leader reaches it at {member.peer}",
            )


def _check_round_trips(leader: ServerStatus) -> Iterator[Finding]:
    """Compare the election timeout with the round trip of the leader's newest heartbeat to the farthest voter that
    still answers."""
    round_trips = {
        number: known.round_trip_ms
        for number, known in leader.members.items()
        if known.part is not Part.LEARNER and known.round_trip_ms and (known.silent_ms or 0) <= max_silence_ms(leader)
    }
    if not round_trips or not leader.election_timeout_ms:
        return
    farthest = max(round_trips, key=lambda number: round_trips[number])
    message = f"up to {round_trips[farthest]:.1f} ms, between the leader and member {farthest}"
    if leader.election_timeout_ms < MIN_ELECTION_ROUND_TRIPS * round_trips[farthest]:
        yield warn(
            "round trips",
            f"{message}: with timing.election = {leader.election_timeout_ms:g}ms, a delay can cause an election",
            "if the round trip stays so long, set timing.heartbeat to it, timing.election to 5 times it, and"
            " timing.min_session to 20 times it, on all members",
        )
    else:
        yield ok("round trips", message)


def _check_lag(statuses: Sequence[ServerStatus]) -> Finding:
    behind = {status.member: lag_of(status, statuses) for status in statuses}
    most = max(behind, key=lambda member: behind[member])
    if behind[most] > MAX_LAG:
        return warn(
            "lag",
            f"member {most} is {behind[most]:,} entries behind",
            "it is catching up after a start, or its disk or processor is too slow for the load",
        )
    return ok("lag", f"at most {behind[most]} entries")


def _check_state(status: ServerStatus) -> Finding:
    used, limit = status.state_bytes, status.max_state_bytes
    if not limit:
        return unknown("state", "the server does not report the size of its state")
    message = f"znodes and leases take {used:,} of {limit:,} bytes"
    remedy = "delete znodes, or raise limits.max_state_bytes on all members"
    if used >= limit * FULL:
        return bad("state", f"{message}: new znodes and locks are refused", remedy)
    if used > limit * NEARLY_FULL:
        return warn("state", f"{message}: at the limit, new znodes and locks are refused", remedy)
    return ok("state", message)


def _check_resources(probe: Probe) -> Iterator[Finding]:
    where = f"of {probe.address}"
    for each in probe.status.setting_warnings if probe.status is not None else ():
        yield warn(f"{each.table} {where}", each.text, each.remedy)
    if probe.status is not None:
        yield _check_disk(f"disk {where}", probe.status)
        # Any other difference from the member's own port may be a proxy or NAT.
        if (own := probe.status.members.get(probe.status.member)) and own.peer and own.peer == own.client:
            message = f"the peer address of member {probe.status.member} is its client address, {own.client}"
            yield warn(f"peer address {where}", message, f"run `coord member move {probe.status.member} HOST:PEERPORT`")
        yield from _check_history(f"history {where}", probe.status)
        if probe.status.history.copy is HistoryCopy.RUNNING:
            message = f"member {probe.status.member} still asks the other members for older changes"
            yield warn(f"history {where}", message, "keep the other members until `coord status` shows the end")
    opened, limit = (int(probe.mntr.get(f"zk_{name}_file_descriptor_count", 0)) for name in ("open", "max"))
    if limit > 0 and opened > limit * NEARLY_FULL:
        yield bad(
            f"open files {where}",
            f"{opened:,} of {limit:,}: it will soon refuse new clients",
            "raise its limit (LimitNOFILE in its systemd unit), or find the leaking client: `coord session list`",
        )
    elif limit > 0:
        yield ok(f"open files {where}", f"{opened:,} of {limit:,}")


def _check_disk(check: str, status: ServerStatus) -> Finding:
    if status.is_disk_full:
        message = f"the disk of member {status.member} is full; writes that need space fail unless a majority has room"
        return bad(check, message, "delete znodes, delete other files than the server's, or enlarge the volume")
    if status.hung_disk_s:
        message = (
            f"member {status.member} has synced nothing for {status.hung_disk_s:.0f} s, and so is no part of a quorum"
        )
        return bad(check, message, "check its volume, and stop no other member")
    if status.disk.p50_ms is None:
        return unknown(check, "no data: it has not synced anything yet")
    message = f"a sync of member {status.member} usually takes {status.disk.p50_ms:.2f} ms"
    return evaluate_median_sync(check, message, status.disk.p50_ms)


def _check_history(check: str, status: ServerStatus) -> Iterator[Finding]:
    """Warn if the limit of size has cut the history short. A young or erased history is short without a fault."""
    history = status.history
    hours = (history.now_ms - history.since_ms) / 3_600_000
    is_measured = history.since_ms and history.jump_zxid <= history.zxid  # times before a jump are not comparable
    if is_measured and hours < MIN_HISTORY_HOURS and history.bytes > history.max_bytes * NEARLY_FULL:
        yield warn(
            check,
            f"it reaches back only {hours:.1f} hours, because it has nearly its {history.max_bytes:,} bytes",
            "raise history.max_bytes, or write large values less often",
        )


def _check_clocks(probes: Sequence[Probe]) -> Iterator[Finding]:
    skews = {probe.address: probe.skew for probe in probes if probe.skew is not None}
    if not skews:
        return
    worst = max(skews, key=lambda address: abs(skews[address]))
    message = f"{worst} is {abs(skews[worst]):.2f} s {'ahead of' if skews[worst] > 0 else 'behind'} this machine"
    if abs(skews[worst]) >= MAX_CLOCK_SKEW:
        yield warn(
            "clocks",
            f"{message}; leases do not depend on it, but times in logs and znodes do",
            "run an NTP client (chrony, systemd-timesyncd) on both",
        )
    else:
        yield ok("clocks", message)
