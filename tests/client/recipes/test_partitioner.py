"""Partitions are shared evenly, have one owner, and move only if they must."""

from collections import Counter
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st

import coord
from coord_client import Client, LocalProtocolError
from coord_client.recipes import Partition, Partitioner
from coord_client.recipes.partitioner import assign
from coord_protocol.requests import OpCode
from tests.client.backends import on_both_backends
from tests.client.inline_server import Action, InlineServer
from tests.client.opening import client_of

PATH = "/group"


class Group:
    """Workers that record which partitions they run."""

    def __init__(self, server: InlineServer) -> None:
        self.server = server
        self.owners: dict[object, str] = {}
        self.tokens: dict[object, int] = {}
        self.stops = 0
        self.violations: list[str] = []

    async def work(self, partition: Partition[Any]) -> None:
        if partition.id in self.owners or partition.token <= self.tokens.get(partition.id, 0):
            self.violations.append(repr(partition))
        self.owners[partition.id], self.tokens[partition.id] = partition.name, partition.token
        try:
            await anyio.sleep_forever()
        finally:
            with anyio.CancelScope(shield=True):
                await anyio.sleep(0.1)  # a clean-up, for which the next owner must wait
            del self.owners[partition.id]
            self.stops += 1

    @asynccontextmanager
    async def worker(self, name: str, partitions: Iterable[int] = range(12)) -> AsyncIterator[Client]:
        async with (
            client_of(self.server, name=name) as client,
            Partitioner(client, PATH, partitions).running(self.work),
        ):
            await anyio.sleep(1)
            yield client
        assert not self.violations

    @property
    def shares(self) -> dict[str, int]:
        return dict(Counter(self.owners.values()))


@pytest.mark.parametrize("extensions", [True, False], ids=["coord", "ZooKeeper"])
async def test_only_the_necessary_partitions_move(autojump_clock: object, *, extensions: bool) -> None:
    group = Group(InlineServer(extensions=extensions))
    async with AsyncExitStack() as first:
        await first.enter_async_context(group.worker("a"))
        async with group.worker("b"), group.worker("c"):
            assert group.shares == {"a": 4, "b": 4, "c": 4}
            group.stops = 0
            async with group.worker("d"):
                assert (group.shares, group.stops) == (dict.fromkeys("abcd", 3), 3)

                await first.aclose()  # this worker has written the assignments so far
                await anyio.sleep(1)

                assert (group.shares, group.stops) == (dict.fromkeys("bcd", 4), 6)


@on_both_backends
async def test_cut_off_worker_stops_before_its_partitions_move_and_joins_again() -> None:
    group = Group(server := InlineServer())
    async with server.expiring_in_time(), group.worker("a"), group.worker("b"):
        server.cut_off.add("a")
        await anyio.sleep(30)
        assert group.shares == {"b": 12}

        server.heal()
        await anyio.sleep(20)

        assert group.shares == {"a": 6, "b": 6}


async def test_margin_stops_a_partition_that_much_earlier(autojump_clock: object) -> None:
    stopped_at = {}

    async def work(partition: Partition[str]) -> None:
        try:
            await anyio.sleep_forever()
        finally:
            stopped_at[partition.id] = anyio.current_time()

    server = InlineServer()
    async with (
        client_of(server, name="away") as client,
        Partitioner(client, "/plain", ["plain"], margin=1).running(work),
        Partitioner(client, "/careful", ["careful"], margin=3).running(work),
    ):
        await anyio.sleep(1)
        server.cut_off.add("away")
        await anyio.sleep(20)

        assert stopped_at["plain"] - stopped_at["careful"] == pytest.approx(2)


async def test_worker_that_is_no_longer_the_first_writes_no_assignment(autojump_clock: object) -> None:
    def remove_the_worker(opcode: OpCode, _: object) -> Action:
        if opcode == OpCode.MULTI and (workers := server.children(f"{PATH}/workers")) and not removed:
            removed.append(workers[0])
            server.remove(f"{PATH}/workers/{workers[0]}")
        elif removed and not assignments:
            assignments.append(server.znodes.get(f"{PATH}/assignment"))
        return Action.SERVE

    removed, assignments = list[str](), list[object]()
    group = Group(server := InlineServer())
    server.on_request = remove_the_worker

    async with group.worker("a"):
        assert (assignments, group.shares) == ([None], {"a": 12})


@on_both_backends
async def test_list_of_the_oldest_worker_applies() -> None:
    group = Group(InlineServer())
    async with AsyncExitStack() as old:
        await old.enter_async_context(group.worker("old", range(4)))
        async with group.worker("new", range(1, 7)):
            assert group.shares == {"old": 2, "new": 2}

            await old.aclose()
            await anyio.sleep(1)

            assert group.owners == dict.fromkeys(range(1, 7), "new")


@pytest.mark.parametrize("damage", [None, b"[1]", b"\xff", b'{"x": [[]]}', b'{"x": [0, 0]}'])
async def test_damaged_assignment_is_replaced(damage: bytes | None, autojump_clock: object) -> None:
    group = Group(InlineServer())
    async with group.worker("a") as client, group.worker("b"):
        await (client.delete(f"{PATH}/assignment") if damage is None else client.set(f"{PATH}/assignment", damage))
        await anyio.sleep(2)

        assert group.shares == {"a": 6, "b": 6}


async def test_failing_partition_is_retried_alone(autojump_clock: object, caplog: pytest.LogCaptureFixture) -> None:
    starts = Counter[str]()

    async def work(partition: Partition[str]) -> None:
        starts[partition.id] += 1
        if partition.id == "bad":
            raise KeyError("bug")

    async with client_of(InlineServer()) as client, Partitioner(client, PATH, ["bad", "good"]).running(work):
        await anyio.sleep(10)

        assert starts == {"bad": 4, "good": 1}
        assert await client.lock(f"{PATH}/owners/good").holder() is not None
        assert f"{PATH}/owners/bad: the work has failed" in caplog.text


async def test_worker_that_cannot_take_locks_leaves_the_group(autojump_clock: object) -> None:
    group = Group(server := InlineServer())
    async with client_of(server) as client:
        with pytest.raises(LocalProtocolError, match="invalid margin"):
            await Partitioner(client, PATH, range(2), margin=6).run(group.work)

        assert server.children(f"{PATH}/workers") == []


@pytest.mark.parametrize("partitions", [[1, "1"], ["a/b"], [""], [1.5], [True], "abc", 4])
async def test_invalid_partitions_are_refused(partitions: Any) -> None:
    async with client_of(InlineServer()) as client:
        with pytest.raises((LocalProtocolError, TypeError), match="partition"):
            Partitioner(client, PATH, partitions)


@given(st.integers(0, 40), st.lists(st.sets(st.sampled_from("abcdefg"), min_size=1), min_size=1, max_size=6))
def test_assignments_are_even_and_move_the_fewest_partitions(count: int, groups: list[set[str]]) -> None:
    old: dict[str, list[int]] = {}
    for workers in map(sorted, groups):
        new = assign(range(count), workers, old)

        sizes = sorted(map(len, new.values()), reverse=True)
        assert sorted(each for share in new.values() for each in share) == list(range(count))
        assert sizes[0] - sizes[-1] <= 1
        most_kept = sum(map(min, sizes, sorted((len(old.get(each, ())) for each in workers), reverse=True)))
        assert sum(len(set(new[each]) & set(old.get(each, ()))) for each in workers) == most_kept
        assert assign(range(count), workers, new) == new
        old = new


@pytest.mark.slow
async def test_new_worker_among_a_hundred_interrupts_about_ten_of_a_thousand_partitions(autojump_clock: object) -> None:
    group = Group(InlineServer())
    async with AsyncExitStack() as stack:
        for number in range(100):
            await stack.enter_async_context(group.worker(f"w{number}", range(1000)))
        group.stops = 0

        await stack.enter_async_context(group.worker("new", range(1000)))

        assert (group.stops, len(group.owners)) == (9, 1000)


async def test_worker_with_an_invalid_margin_does_not_join() -> None:
    async def work(partition: Partition[int]) -> None:
        raise AssertionError(partition)

    async with coord.simulated() as world:
        client = await world.connect(session_timeout=10)

        with pytest.raises(LocalProtocolError, match="margin"):
            await Partitioner(client, "/group", range(4), margin=6).run(work)

        assert not await client.exists("/group")
