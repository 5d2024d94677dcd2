"""Watches and queries continue at other members if the connected member's history is too short."""

from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from itertools import chain, cycle
from random import Random
from typing import Any, NamedTuple

import pytest
import trio

import coord
from coord.core.raft.types import MemberId
from coord.testing.sim import cluster
from coord.testing.sim.simulated import SimulatedWorld
from coord_client import Client, HistoryCompacted, connect
from coord_client._history import pages
from coord_client._operations.changes import ChangeStream
from coord_client._session.dialing import ByteStream
from coord_client.recipes import Log
from coord_protocol.address import Address
from tests.client.opening import calm

VERSIONS = 14
SHORT_HISTORY = 1_000_000
"""Bytes for the history of member 3: less than half of the versions, which have 100 kB each."""

ALICE = [("digest", "alice:secret")]


class Scene(NamedTuple):
    """A cluster in which member 3 lacks most of the writes to /document, whose zxids are `zxids`."""

    world: SimulatedWorld
    writer: Client
    zxids: list[int]
    machine: Client
    """The target for faults of the clients from `connect`."""
    dialled: list[Address]

    def connect(
        self, members: tuple[int, ...] = (3, 1, 2), balancer: Iterator[int] | None = None, **options: Any
    ) -> AbstractAsyncContextManager[Client]:
        """Connect to the first of `members`, or through a balancer that chooses these members in turn."""
        addresses = sorted(self.machine.session.connector.host_provider.addresses)

        async def dial(address: Address) -> ByteStream:
            self.dialled.append(address)
            return await self.machine.session.options.dial(addresses[next(balancer) - 1] if balancer else address)

        listed = [Address("balancer", 2181)] if balancer else [addresses[member - 1] for member in members]
        return connect("unused", dial=dial, host_provider=calm(*listed), rng=Random(0), prefer_near=False, **options)

    async def watched(self, client: Client) -> list[int]:
        async with client.watch("/document", after=self.zxids[0]) as changes:
            return [self.zxids[0]] + [(await anext(changes)).zxid for _ in self.zxids[1:]]


@asynccontextmanager
async def scene() -> AsyncIterator[Scene]:
    async with coord.simulated() as world:
        world.kill(3)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(cluster, "MAX_HISTORY_BYTES", SHORT_HISTORY)
            patch.setattr(cluster, "MEMORY_BYTES", SHORT_HISTORY)
            world.start(3)
        writer = await world.connect(servers=[1, 2])
        documents = [Random(seed).randbytes(100_000) for seed in range(VERSIONS)]  # the history is compressed
        zxids = [(await writer.put("/document", document)).mzxid for document in documents]
        await trio.sleep(1)
        zxids.append((await writer.put("/document", b"last")).mzxid)
        assert (await (await world.connect(servers=[3])).admin.status()).history.zxid > zxids[1]
        yield Scene(world, writer, zxids, await world.connect(), [])


async def test_watch_and_queries_use_another_member_and_leave_the_session_alone() -> None:
    async with scene() as at, at.connect() as client:
        sessions = len(await client.leases.list())

        async with client.watch("/document", after=at.zxids[0]) as changes:
            assert [(await anext(changes)).zxid for _ in at.zxids[1:]] == at.zxids[1:]
            later = await at.writer.set("/document", b"later")
            assert (await anext(changes)).zxid == later.mzxid
            assert (len(at.dialled), len(await client.leases.list())) == (2, sessions)
        history = await client.history.changes("/document", since=0, max_data_bytes=0)
        assert ([each.zxid for each in history.items], history.gap) == ([*at.zxids, later.mzxid], None)
        assert (await client.history.read("/document", at=at.zxids[0]))["/document"].stat.version == 0

        assert (client.session.connections, len(await client.leases.list())) == (1, sessions)


async def test_silent_member_is_skipped_while_a_short_session_keeps_its_lock() -> None:
    async with scene() as at, at.connect(session_timeout=1.0, auth=ALICE) as client, client.lock("/lock"):
        at.world.partition({at.machine}, {1})

        assert await at.watched(client) == at.zxids


async def test_members_behind_a_load_balancer_are_found_with_a_bounded_number_of_tries() -> None:
    async with scene() as at:
        async with at.connect(balancer=chain([3, 3, 3], cycle([1])), auth=ALICE) as client:
            assert await at.watched(client) == at.zxids
        async with at.connect(balancer=cycle([3]), auth=ALICE) as client:
            with pytest.raises(HistoryCompacted):
                await at.watched(client)
        assert len(at.dialled) < 20


async def test_credentials_are_sent_only_to_the_listed_servers() -> None:
    async with scene() as at:
        async with at.connect((3,), auth=ALICE) as client:
            with pytest.raises(HistoryCompacted):
                await at.watched(client)
        assert len(at.dialled) == 1
        async with at.connect((3,)) as client:
            assert await at.watched(client) == at.zxids


async def test_search_gives_up_and_is_repeated_when_the_members_are_back() -> None:
    async with scene() as at, at.connect() as client:
        at.world.partition({at.machine}, {1, 2})

        with trio.fail_after(10):
            with pytest.raises(HistoryCompacted):
                await at.watched(client)
            assert (await client.history.changes("/document", since=0)).gap is not None
        with trio.fail_after(0.5):
            assert (await client.history.changes("/document", since=0)).gap is not None

        at.world.heal()
        await trio.sleep(pages.SEARCH_PAUSE)
        assert (await client.history.changes("/document", since=0, max_data_bytes=0)).gap is None


async def test_leaving_a_watch_ends_its_search() -> None:
    async with scene() as at, at.connect() as client:
        sessions = len(await client.leases.list())

        async def read_all(changes: ChangeStream) -> None:
            async for _ in changes:
                pass

        async with trio.open_nursery() as tasks, client.watch("/document", after=at.zxids[0]) as changes:
            at.world.partition({at.machine}, {1})
            tasks.start_soon(read_all, changes)
            await trio.sleep(0.1)
        at.world.heal()
        await trio.sleep(client.session.timeout + 1)

        assert (len(at.dialled), len(await client.leases.list())) == (2, sessions)


async def test_reader_of_a_log_asks_no_other_member() -> None:
    async with scene() as at, at.connect() as client:
        log, entries = Log(at.writer, "/log"), Log(client, "/log").follow()
        await log.append(b"first")
        await anext(entries)
        async with trio.open_nursery() as tasks:
            tasks.start_soon(entries.__anext__)
            await trio.sleep(1)
            await log.append(b"second")
        for _ in range(VERSIONS):
            await log.append(bytes(100_000))
        await trio.sleep(1)

        assert (await anext(entries)).position == 3

        assert len(at.dialled) == 1


async def test_query_without_since_searches_only_once_and_only_for_an_unusually_short_history() -> None:
    async with scene() as at:
        for server in at.world._cluster.servers.values():
            assert server.process is not None
            machine = server.process.replica.machine
            machine.history.restart(machine.applied_index, machine.wall_ms)

        async def count_visits() -> int:
            at.dialled.clear()
            async with at.connect((1, 2, 3)) as client:
                for _ in range(3):
                    assert (await client.history.changes("/document")).gap is not None
            return len(at.dialled) - 1

        assert await count_visits() == 2
        for server in at.world._cluster.servers.values():
            server.clock.set_wall(2 * 24 * 3600 * 1000)
        assert await count_visits() == 0


async def test_time_stands_for_one_moment_although_the_clock_has_stepped_back() -> None:
    async with coord.simulated(servers=1) as world:
        client = await world.connect()
        await client.create("/pair/a", b"0", make_parents=True)
        await client.create("/pair/b", b"0")
        for number, step_ms in enumerate([60_000, 60_000, -90_000, 60_000, 60_000], 1):
            world._cluster.servers[MemberId(1)].clock.set_wall(step_ms)
            await client.set("/pair/a" if number % 2 else "/pair/b", b"%d" % number)
        second = (await client.history.changes("/pair/b")).items[1]

        found = await client.history.read("/pair", at=second.time, recursive=True)

        assert (found["/pair/a"].data, found["/pair/b"].data) == (b"3", b"4")
