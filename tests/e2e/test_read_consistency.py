"""Consistency of single reads with three servers."""

from pathlib import Path

import pytest
import trio

from coord.testing.local.cluster import running
from coord_client import connect
from coord_protocol.errors import NoNode, StaleState

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(120), pytest.mark.ci]


async def test_read_consistency(tmp_path: Path) -> None:
    async with running(tmp_path, 3, ("--read-only-mode",)) as cluster:
        leader = await cluster.leader()
        follower = next(member for member in cluster.members if member != leader)
        async with connect(cluster.address(leader)) as writer, connect(cluster.address(follower)) as client:
            await writer.create("/a", b"1")
            answer = await client.reads("linearizable").get("/a")
            assert (answer.value.data, answer.server) == (b"1", follower)
            assert answer.zxid >= answer.value.stat.czxid
            assert (await client.reads("session", max_age=10).get_children("/")).value.count("a") == 1
            assert (await client.reads("any").exists("/b")).value is None
            with pytest.raises(NoNode):
                await client.reads("any").get("/b")

            found = await client.reads("leader").get("/a")  # the follower names the leader, and the client goes there
            assert found.server == leader
            assert (await client.reads().get("/a")).server == leader
            with pytest.raises(ValueError, match="'strict' is not a read consistency"):
                client.reads("strict")

        cluster.network.isolate(follower)
        async with connect(cluster.address(follower), read_only=True, connect_timeout=20) as alone:
            answer = await alone.reads("any").get("/a")
            assert (answer.value.data, answer.server) == (b"1", follower)
            assert answer.age_ms is not None
            assert answer.age_ms > 500  # this server answers without a leader only after some time
            await trio.sleep(0.2)
            with pytest.raises(StaleState, match=f"the state of server {follower} is .* ms old"):
                await alone.reads("any", max_age=0.5).get("/a")
