"""Watches and queries at a member whose history is incomplete."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

import pytest
import trio

import coord
from coord.admin import Admin
from coord.core.features.archive.archive import Archive
from coord.core.features.archive.backfill import MAX_COPY_WAIT
from coord.core.raft.types import MemberId
from coord.testing.sim.simulated import SimulatedWorld
from coord_client import Client, HistoryCompacted

pytestmark = pytest.mark.ci

VERSIONS = 14


@asynccontextmanager
async def member_without_history() -> AsyncIterator[tuple[SimulatedWorld, Client, list[int]]]:
    """Yield a client of member 3, which has just received a snapshot, and the zxids of the writes before that."""
    async with coord.simulated() as world:
        writer, client = await world.connect(servers=[1]), await world.connect(servers=[3], session_timeout=40)
        documents = [Random(seed).randbytes(100_000) for seed in range(VERSIONS)]  # the history is compressed
        zxids = [(await writer.put("/document", document)).mzxid for document in documents]
        await client.sync()
        process = world._cluster.servers[MemberId(3)].process
        assert process is not None
        machine = process.replica.machine
        machine.history.restart(machine.applied_index, machine.time_ms)
        next(each for each in process.replica._subsystems._all if isinstance(each, Archive)).on_installed()
        yield world, client, zxids


async def test_watch_waits_for_the_copy() -> None:
    async with member_without_history() as (_, client, zxids), client.watch("/document", after=zxids[0]) as changes:
        assert [(await anext(changes)).zxid for _ in zxids[1:]] == zxids[1:]


async def test_query_waits_for_the_copy() -> None:
    async with member_without_history() as (_, client, zxids):
        history = await Admin(client).history.changes("/document", since=0, max_data_bytes=0)

        assert ([each.zxid for each in history.items], history.gap) == (zxids, None)


async def test_watch_ends_if_no_member_has_the_changes() -> None:
    async with member_without_history() as (world, client, zxids):
        for server in world._cluster.servers.values():
            assert server.process is not None
            machine = server.process.replica.machine
            machine.history.restart(machine.applied_index, machine.time_ms)

        with trio.fail_after(MAX_COPY_WAIT), pytest.raises(HistoryCompacted):
            async with client.watch("/document", after=zxids[0]) as changes:
                await anext(changes)
