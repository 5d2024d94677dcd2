"""A real leader that is stopped finds a successor."""

from pathlib import Path

import pytest
import trio

from coord.testing.local.cluster import LocalCluster
from coord.testing.local.ports import free_ports
from coord_client import connect
from tests.e2e.clusters import TEST_TIMEOUT, paused, until_peers_are

pytestmark = [pytest.mark.ci, pytest.mark.e2e]


@pytest.mark.parametrize("misses_a_write", [False, True])
async def test_stopping_leader_tries_another_member_if_the_preferred_member_has_just_frozen(
    misses_a_write: bool, tmp_path: Path
) -> None:
    """A member that has the whole log uses up the first transfer. The leader passes over any other within it."""
    ports = free_ports(6)
    async with LocalCluster(tmp_path, ports[:3], ports[3:]) as cluster:
        cluster.environments = {3: {"COORD_AVOID_LEADERSHIP": "true"}}
        await cluster.start(1, 2, 3)
        with trio.fail_after(TEST_TIMEOUT):
            while (leader := await cluster.leader()) == 3:
                await trio.sleep(0.1)
        await until_peers_are(cluster, leader, lambda peer: peer.feature_level is not None)
        preferred = 2 if leader == 1 else 1

        with paused(cluster, preferred):
            if misses_a_write:
                async with connect(cluster.address(leader)) as client:
                    await client.create("/missed")
            await cluster.stop(leader)

        assert "leadership transfer to member 3 started" in cluster.log(leader).read_text()
