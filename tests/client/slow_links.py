"""A simulated cluster whose links between the members are so slow that a test can count round trips by the clock."""

from collections.abc import AsyncIterator

import pytest

import coord
from coord import SimulatedWorld
from coord_client import Client

ROUND_TRIP = 0.2
"""Seconds from the leader to a follower and back."""


@pytest.fixture
async def world() -> AsyncIterator[SimulatedWorld]:
    async with coord.simulated() as world:
        for server in world.servers:
            if server != world.leader:
                world.delay(server, ROUND_TRIP / 2)
        yield world


async def connect(world: SimulatedWorld) -> Client:
    client = await world.connect(servers=[await world.wait_for_leader()])
    await client.exists("/")  # the reply follows the write that names the session
    return client
