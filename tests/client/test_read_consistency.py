"""What reads return during a partition, on a simulated cluster."""

import pytest
import trio

import coord
from coord.admin import Admin
from coord_protocol.errors import OperationTimeout


@pytest.mark.parametrize("method", ["get", "exists", "get_children"])
async def test_read_at_a_partitioned_leader_moves_to_the_new_leader(method: str) -> None:
    async with coord.simulated() as world:
        client = await world.connect()
        read = getattr(client.reads("leader"), method)
        deposed = (await read("/")).server
        await trio.sleep(1)  # the leader has no uncommitted entry for which the read could wait

        world.partition({deposed}, {1, 2, 3} - {deposed})
        answer = await read("/")

        assert answer.server != deposed
        assert answer.server == world.leader


async def test_simulated_servers_have_no_read_only_mode_by_default() -> None:
    async with coord.simulated() as world:
        await trio.sleep(1)
        world.partition({1, 2}, {3})
        await trio.sleep(5)

        with pytest.raises(OperationTimeout):
            await world.connect(servers=[3], read_only=True)


async def test_read_only_client_can_lose_sight_of_its_own_write() -> None:
    async with coord.simulated() as world:
        client = await world.connect(read_only=True, retry_timeout=30)
        await Admin(client).set_policy("/limit", "reads=any")
        await client.put("/limit", b"1")
        await trio.sleep(1)
        world.partition({1, 2}, {3})
        await client.put("/limit", b"2")

        world.kill(1)
        world.kill(2)

        assert (await client.get("/limit")).data == b"1"
        assert client.is_read_only
