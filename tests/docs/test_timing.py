"""The rule for the timing settings in the production guide, tried on members with slow links and disks."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from coord.cli.servers.doctor.findings import Verdict
from coord.cli.servers.doctor.servers import Probe, check_servers
from coord.core.raft.ready import TransferAborted
from coord.core.replica.inputs import TransferLeadership
from coord.server.configuration.loading import load_settings
from coord.server.configuration.warnings import implausible_settings
from coord.testing.local.cluster import running
from coord_protocol.address import Address
from coord_protocol.frames import frame
from coord_protocol.requests import ConnectRequest, ConnectResponse
from tests.core.delayed_world import DelayedWorld
from tests.docs.reader import ROOT
from tests.e2e.clusters import until_peers_are

SLOW_PLACES = [(0.12, 0.002), (0.3, 0.002), (0.7, 0.02), (0.002, 0.15)]
"""Seconds of a round trip, and of a sync."""


def by_the_rule(round_trip: float, sync: float) -> dict[str, float]:
    """Return the settings that the guide's table gives for these seconds."""
    guide = (ROOT / "coord/docs/guides/production.md").read_text()
    rows = re.findall(r"^\| \[`(timing\.\w+)`\S+ \| (?:(\d+) \S )?D \|", guide, re.MULTILINE)
    assert rows
    return {name: int(factor or 1) * (round_trip + sync) for name, factor in rows}


def wins_first_election(world: DelayedWorld) -> bool:
    """Return whether the term after a crash of the leader has a leader."""
    raft = world.leader.raft
    world.crash(raft.member)
    world.run(raft.config.heartbeat_interval + 3 * world.round_trip + 3 * world.sync)
    return all(each.raft.leader is not None and each.raft.term == raft.term + 1 for each in world.replicas.values())


def transfers_leadership(world: DelayedWorld) -> bool:
    """Return whether a leader that has just begun a write transfers its leadership at the first attempt."""
    raft = world.leader.raft
    term = raft.term
    world.client(raft.member).greet()
    world.settle()
    world.give(raft.member, TransferLeadership())
    world.run(3 * world.round_trip + 4 * world.sync)
    is_aborted = any(isinstance(event, TransferAborted) for event in world.events)
    return not is_aborted and raft.leader not in (None, raft.member) and raft.term == term + 1


def moves_shortest_session(world: DelayedWorld) -> bool:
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


STEPS = wins_first_election, transfers_leadership, moves_shortest_session


@pytest.mark.parametrize(("round_trip", "sync"), SLOW_PLACES)
def test_settings_of_the_rule_are_plausible(round_trip: float, sync: float) -> None:
    assert not implausible_settings(load_settings(None, by_the_rule(round_trip, sync)))


@pytest.mark.ci
@pytest.mark.parametrize(("round_trip", "sync"), SLOW_PLACES)
@pytest.mark.parametrize("works", STEPS)
def test_settings_of_the_rule_work(round_trip: float, sync: float, works: Callable[[DelayedWorld], bool]) -> None:
    assert works(DelayedWorld(round_trip, sync, by_the_rule(round_trip, sync)))


@pytest.mark.parametrize("works", STEPS)
def test_default_settings_work_up_to_100_ms_and_fail_at_400_ms(works: Callable[[DelayedWorld], bool]) -> None:
    assert works(DelayedWorld(0.098, 0.002, {}))
    assert not works(DelayedWorld(0.398, 0.002, {}))


@pytest.mark.parametrize(("flags", "verdict"), [({}, Verdict.WARN), (by_the_rule(0.3, 0.002), Verdict.OK)])
def test_doctor_warns_of_distant_members_until_the_rule_is_followed(flags: dict[str, float], verdict: Verdict) -> None:
    world = DelayedWorld(0.3, 0.002, flags)
    world.run(1.0)

    findings = check_servers(
        [Probe(Address("m", member), round_trip=0.001, status=each.status()) for member, each in world.replicas.items()]
    )

    (finding,) = [each for each in findings if each.check == "round trips"]
    assert (finding.verdict, finding.message[:14]) == (verdict, "up to 300.0 ms")


@pytest.mark.slow
@pytest.mark.e2e
async def test_stopping_leader_waits_for_a_distant_successor(tmp_path: Path) -> None:
    async with running(tmp_path, options=["--election", "6s", "--min-session", "18s"]) as cluster:
        leader = await cluster.leader()
        cluster.network.delay(0.6)
        await until_peers_are(cluster, leader, lambda peer: (peer.round_trip_ms or 0) >= 1200)

        await cluster.stop(leader)

        assert "no leadership transfer" not in cluster.log(leader).read_text()
