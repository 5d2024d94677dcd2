"""`coord doctor`: the round trips and syncs that it measures, and whether the timing settings that it advises work."""

import re
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from coord.cli.servers.doctor.findings import Finding, Verdict
from coord.cli.servers.doctor.servers import Probe, check_servers
from coord.cli.servers.doctor.timing import check_timing
from coord.core.durations import Durations
from coord.core.raft.ready import TransferAborted
from coord.core.replica.inputs import TransferLeadership
from coord.core.replica.round_trips import MAX_SAMPLE_AGE
from coord.core.status import Part, ServerStatus, TimingStatus
from coord.server.configuration.keys import KEYS
from coord.server.configuration.loading import load_settings
from coord.server.configuration.plausibility import BUSY_STALL, implausible_settings
from coord.testing.local.cluster import running
from coord_protocol.address import Address
from coord_protocol.frames import frame
from coord_protocol.requests import ConnectRequest, ConnectResponse
from tests import statuses
from tests.cli.commands import Shell
from tests.core.slow_world import SlowWorld
from tests.docs.reader import ROOT
from tests.e2e.clusters import until_peers_are

DEFAULTS = TimingStatus(heartbeat=0.05, election=0.5, min_session=2.0, max_session=60.0, tick=0.1, max_clock_drift=0.1)
REGIONS = (60.0,) * 5


def status(
    member: int, pings: dict[int, tuple[float, ...]] | None = None, syncs: tuple[float, ...] = (2.0,) * 5, **timing: Any
) -> ServerStatus:
    """Return the status of one of three members. Pings and syncs are in ms, and the defaults imitate three regions."""
    disk = Durations()
    for milliseconds in syncs:
        disk.add(milliseconds / 1000)
    members = {
        other: replace(known, pings_ms=() if other == member else (pings or {}).get(other, REGIONS))
        for other, known in statuses.LEADER.members.items()
    }
    return replace(
        statuses.LEADER, member=member, members=members, disk=disk.statistics(), timing=replace(DEFAULTS, **timing)
    )


def problems(*answers: ServerStatus) -> dict[str, Finding]:
    return {finding.check: finding for finding in check_timing(answers) if finding.verdict > Verdict.OK}


def test_three_regions_fit_the_default_settings() -> None:
    links, timing = check_timing([status(1), status(2), status(3)])

    assert links.verdict is timing.verdict is Verdict.OK
    assert links.details == ("members 1 and 2: 60.0 ms", "members 1 and 3: 60.0 ms", "members 2 and 3: 60.0 ms")


def test_settings_that_fit_are_shown_as_they_are() -> None:
    _, timing = check_timing([status(member, election=1.5) for member in (1, 2, 3)])

    assert timing.message.endswith("heartbeat = 50 ms, election = 1.5 s, min_session = 2 s")


@pytest.mark.parametrize("count", [1, 18, 19, 98, 99, 500])
def test_one_outlier_raises_no_alarm(count: int) -> None:
    assert not problems(status(1), status(2), status(3, {2: (900.0, 60.0)}, (900.0, *[2.0] * count)))


def test_slow_link_between_followers_is_named_with_the_settings_to_change() -> None:
    found = problems(status(1), status(2, {3: (300.0,) * 5}), status(3, {2: (300.0,) * 5}, (3.0,)))

    assert {check: finding.verdict for check, finding in found.items()} == {
        "timing.heartbeat": Verdict.WARN,
        "timing.election": Verdict.BAD,
        "timing.min_session": Verdict.WARN,
    }
    heartbeat = found["timing.heartbeat"]
    assert heartbeat.message.startswith("50 ms on members 1, 2, 3 is too short")
    assert "members 2 and 3 takes 300.0 ms, and a sync of member 3 takes 3.0 ms" in found["timing.election"].message
    assert "with --heartbeat 400ms --election 2s --min-session 6s," in heartbeat.remedy


def test_only_a_disk_that_is_usually_slow_needs_a_longer_election_timeout() -> None:
    assert not problems(status(1), status(2), status(3, syncs=(300.0,) * 3 + (2.0,) * 100))
    syncs = (300.0,) * 5

    (finding,) = problems(status(1), status(2), status(3, syncs=syncs)).values()

    assert "a sync of member 3 takes 300.0 ms" in finding.message
    assert "with --election 2s --min-session 6s," in finding.remedy
    assert not problems(*(status(member, syncs=syncs, election=2.0, min_session=6.0) for member in (1, 2, 3)))


def test_distant_learner_concerns_only_sessions() -> None:
    far = (300.0,) * 5
    answers = [status(1, {3: far}), status(2, {3: far}), status(3, {1: far, 2: far})]
    for answer in answers:
        answer.members[3] = replace(answer.members[3], part=Part.LEARNER)

    assert list(problems(*answers)) == ["timing.min_session"]


def test_link_without_samples_is_not_checked() -> None:
    (finding,) = problems(status(1), status(2, {3: ()}), status(3, {2: ()})).values()

    assert (finding.verdict, finding.message) == (Verdict.UNKNOWN, "no ping was answered between members 2 and 3")


def test_round_trip_that_no_setting_allows_is_reported() -> None:
    assert "round trips" in problems(status(1), status(2, {3: (1200.0,)}), status(3, {2: (1200.0,)}))


@pytest.mark.parametrize(
    ("name", "value", "values", "remedy"),
    [
        ("election", 1.0, "500 ms on members 1, 2 and 1 s on member 3", "with --election 500ms,"),
        ("max_clock_drift", 0.2, "0.1 on members 1, 2 and 0.2 on member 3", "with --max-clock-drift 0.1,"),
    ],
)
def test_member_with_another_setting_is_named(name: str, value: Any, values: str, remedy: str) -> None:
    (finding,) = problems(status(1), status(2), status(3, **{name: value})).values()

    assert (finding.check, finding.message) == (f"timing.{name}", f"the members differ: {values}")
    assert remedy in finding.remedy


def test_member_may_be_silent_between_rare_heartbeats() -> None:
    leader = status(1, heartbeat=1.5, election=6.0, min_session=20.0)
    leader.members[2] = replace(leader.members[2], silent_ms=1400)

    findings = check_servers([Probe(Address("m1", 1), round_trip=0.001, status=leader)])

    assert {finding.verdict for finding in findings} == {Verdict.OK}


# The advice, tried on replicas with slow links and disks.


def examine(world: SlowWorld) -> dict[str, Finding]:
    """Let the members measure their links and disks, and return the problems."""
    world.client().greet()
    for replica in world.replicas.values():
        replica.status()
    world.run(2 * world.round_trip + 2 * world.sync + 0.01)
    return problems(*(replica.status() for replica in world.replicas.values()))


def advised_flags(round_trip: float, sync: float, **timing: float) -> dict[str, str]:
    """Return the settings that the doctor advises for members with the default settings, except for `timing`."""
    pings: dict[int, tuple[float, ...]] = dict.fromkeys((1, 2, 3), (round_trip * 1000,))
    answers = [status(each, pings, (sync * 1000,), **timing) for each in (1, 2, 3)]
    (remedy,) = {finding.remedy for finding in problems(*answers).values()}
    names = {key.flag: key.name for key in KEYS.values()}
    return {names[flag]: value for flag, value in re.findall(r"(--[a-z-]+) ([\w.]+)", remedy)}


def wins_first_election(world: SlowWorld) -> bool:
    """Return whether the term after a crash of the leader has a leader."""
    raft = world.leader.raft
    world.crash(raft.member)
    world.run(raft.config.heartbeat_interval + 3 * world.round_trip + 3 * world.sync)
    return all(each.raft.leader is not None and each.raft.term == raft.term + 1 for each in world.replicas.values())


def transfers_leadership(world: SlowWorld) -> bool:
    """Return whether a leader that has just begun a write transfers its leadership at the first attempt."""
    raft = world.leader.raft
    term = raft.term
    world.client(raft.member).greet()
    world.settle()
    world.give(raft.member, TransferLeadership())
    world.run(3 * world.round_trip + 4 * world.sync)
    is_aborted = any(isinstance(event, TransferAborted) for event in world.events)
    return not is_aborted and raft.leader not in (None, raft.member) and raft.term == term + 1


def moves_shortest_session(world: SlowWorld) -> bool:
    """Return whether a session with the shortest timeout moves to a follower within a third of that timeout."""
    leader = world.leader
    old, new = world.client(leader.member), world.client(leader.member % 3 + 1)
    old.send(frame(ConnectRequest(0, 0, 1, 0, bytes(16), False).encode()))
    world.run(world.round_trip + world.sync + 0.001)
    if not old.frames:
        return False
    session: ConnectResponse = old.welcome()
    new.send(frame(ConnectRequest(0, 0, 1, session.session_id, session.password, False).encode()))
    world.run(leader.config.timing.min_session / 3)
    return bool(new.frames) and new.welcome().session_id == session.session_id


def test_production_guide_shows_the_advised_values() -> None:
    guide = (ROOT / "coord/docs/guides/production.md").read_text()
    defaults, *rows = re.findall(r"^\| (\d+) ms \| (\w+) \| (\w+) \| (\w+) \|$", guide, re.MULTILINE)
    names = "timing.heartbeat", "timing.election", "timing.min_session"

    assert rows
    assert load_settings(None, dict(zip(names, defaults[1:], strict=True))).timing == load_settings(None, {}).timing
    assert not problems(*(status(each, dict.fromkeys((1, 2, 3), (90.0,))) for each in (1, 2, 3)))
    for round_trip, *values in rows:
        advised = advised_flags(int(round_trip) / 1000, 0.002)
        assert [advised.get(name, default) for name, default in zip(names, defaults[1:], strict=True)] == values


@pytest.mark.parametrize("election", [0.005, 0.1])
def test_advice_for_a_fast_network_causes_no_new_warning(election: float) -> None:
    flags = advised_flags(0.003, 0.001, heartbeat=0.001, election=election)

    settings = load_settings(None, {"timing.election": election} | flags)
    assert not implausible_settings(settings)
    assert settings.timing.election >= BUSY_STALL


SLOW_PLACES = [(0.12, 0.002), (0.3, 0.002), (0.7, 0.02), (0.002, 0.15)]


@pytest.mark.parametrize(("round_trip", "sync"), SLOW_PLACES)
def test_advised_settings_are_plausible_and_end_the_findings(round_trip: float, sync: float) -> None:
    flags = advised_flags(round_trip, sync)

    assert not implausible_settings(load_settings(None, flags))
    assert not examine(SlowWorld(round_trip, sync, flags))


@pytest.mark.ci
@pytest.mark.parametrize(("round_trip", "sync"), SLOW_PLACES)
@pytest.mark.parametrize("works", [wins_first_election, transfers_leadership, moves_shortest_session])
def test_advised_settings_work(round_trip: float, sync: float, works: Any) -> None:
    assert works(SlowWorld(round_trip, sync, advised_flags(round_trip, sync)))


@pytest.mark.parametrize(
    ("works", "flags", "check"),
    [
        (wins_first_election, {"timing.heartbeat": 0.07}, "timing.heartbeat"),
        (transfers_leadership, {"timing.heartbeat": 0.05, "timing.election": 0.5}, "timing.election"),
        (moves_shortest_session, {"timing.min_session": 1.5}, "timing.min_session"),
    ],
)
def test_each_finding_names_a_real_failure(works: Any, flags: dict[str, float], check: str) -> None:
    new_world = partial(SlowWorld, 0.3, 0.002, advised_flags(0.3, 0.002) | flags)

    assert check in examine(new_world())
    assert not works(new_world())


@pytest.mark.ci
@pytest.mark.e2e
async def test_doctor_measures_the_delayed_links_without_earlier_pings(tmp_path: Path) -> None:
    async with running(tmp_path, options=["--election", "3s", "--min-session", "9s"]) as cluster:
        await cluster.leader()
        cluster.network.delay(0.15)
        await trio.sleep(MAX_SAMPLE_AGE)  # the start asked for the status, so the members have pings without the delay

        outcome = await trio.to_thread.run_sync(Shell(cluster.address(1)).ask, "doctor", "--json")

    document = outcome.document
    assert [link["members"] for link in document["links"]] == [[1, 2], [1, 3], [2, 3]]
    assert [link["round_trip_ms"] for link in document["links"]] == [pytest.approx(450, abs=150)] * 3
    assert [syncs["member"] for syncs in document["syncs"] if syncs["median_ms"] > 0] == [1, 2, 3]
    (finding,) = [each for each in document["findings"] if each["check"].startswith("timing")]
    assert (finding["check"], finding["verdict"], outcome.code) == ("timing.heartbeat", "warn", 0)
    assert "--heartbeat " in finding["remedy"]


@pytest.mark.slow
@pytest.mark.e2e
async def test_stopping_leader_waits_for_a_distant_successor(tmp_path: Path) -> None:
    async with running(tmp_path, options=["--election", "6s", "--min-session", "18s"]) as cluster:
        leader = await cluster.leader()
        cluster.network.delay(0.6)
        await until_peers_are(cluster, leader, lambda peer: (peer.round_trip_ms or 0) >= 1200)

        await cluster.stop(leader)

        assert "no leadership transfer" not in cluster.log(leader).read_text()
