"""A wrong process harms only itself, and no mistake is a dead end."""

import gc
import itertools
import sys
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from typing import Any

import anyio
import pytest

from coord_client import Client, CommandAborted, QuotaExceeded, StateDiverged, UnsupportedState
from coord_client.recipes import Codec, Log
from coord_protocol.requests import OpCode
from tests.client.backends import on_asyncio, on_both_backends
from tests.client.inline_server import Action, InlineServer, Once
from tests.client.opening import client_of

PATH = "/till"


@dataclass
class Till:
    sales: list[int] = field(default_factory=list)
    total: int = 0

    def apply(self, price: int) -> int:
        self.sales.append(price)
        self.total += price
        return self.total


@dataclass
class WrongTill(Till):
    def apply(self, price: int) -> int:
        self.total += price == 13
        return super().apply(price)


async def stored(client: Client, initial: Any = Till, version: int = 0) -> Any:
    """Return the state of a process that starts now."""
    async with client.replicated(PATH, initial, version=version) as replica:
        return replica.state


@pytest.mark.parametrize(
    ("classes", "writers"),
    [
        ([WrongTill, Till], [1, 1]),
        ([WrongTill, Till], [1, 0]),
        ([WrongTill, Till, Till], [0, 0]),
    ],
    ids=["older reader against a writer", "later writer against a writer", "only writer against two readers"],
)
@on_asyncio
async def test_replica_with_wrong_code_stops_alone(classes: list[type[Till]], writers: list[int]) -> None:
    async with client_of(InlineServer()) as client, AsyncExitStack() as stack:
        wrong, *healthy = replicas = [
            await stack.enter_async_context(
                client.replicated(PATH, kind, snapshot_bytes=0, version=int(kind is WrongTill))
            )
            for kind in classes
        ]
        for writer, price in zip(writers, (1, 13), strict=True):
            await replicas[writer].submit(price)
            await anyio.sleep(1)

        with pytest.raises(StateDiverged) as caught:
            await wrong.sync()
        assert (caught.value.position, caught.value.field) == (2, "total")
        assert (await stored(client)).total == 14
        assert [await each.submit(0) for each in healthy] == [14] * len(healthy)


@on_both_backends
async def test_new_readers_do_not_outvote_a_running_writer() -> None:
    async with client_of(InlineServer()) as client, client.replicated(PATH, Till) as writer:
        await writer.submit(1)
        async with client.replicated(PATH, WrongTill) as one, client.replicated(PATH, WrongTill) as two:
            await writer.submit(13)
            await writer.snapshot()

            for reader in (one, two):
                with pytest.raises(StateDiverged):
                    await reader.wait(99, timeout=5)


@on_asyncio
async def test_wrong_release_is_refused_soon_after_a_snapshot() -> None:
    async with client_of(InlineServer()) as client:
        async with client.replicated(PATH, Till) as till:
            for _ in range(200):
                await till.submit(1)
            await till.snapshot()
            for _ in range(20):
                await till.submit(13)

        with pytest.raises(StateDiverged):
            await stored(client, WrongTill)


@on_asyncio
async def test_log_of_many_writers_is_truncated() -> None:
    async with client_of(InlineServer()) as client, AsyncExitStack() as stack:
        opening = [client.replicated(PATH, Till, snapshot_bytes=3000) for _ in range(12)]
        for writer in [await stack.enter_async_context(each) for each in opening]:
            await writer.submit(1)
            await anyio.sleep(1)

        assert await Log(client, f"{PATH}/log").first() > 1


@on_both_backends
async def test_snapshot_waits_for_the_vote_of_a_slow_replica() -> None:
    server = InlineServer()
    async with (
        client_of(server, name="slow") as slow,
        client_of(server) as client,
        slow.replicated(PATH, Till) as healthy,
        client.replicated(PATH, WrongTill, snapshot_bytes=0) as wrong,
    ):
        await healthy.submit(1)
        await anyio.sleep(1)
        server.expire(slow.session_id)  # the replica keeps its vote in the next session
        await anyio.sleep(5)
        server.cut_off.add("slow")
        await wrong.submit(13)
        await anyio.sleep(2)
        server.heal()

        with pytest.raises(StateDiverged):
            await wrong.wait(3, timeout=30)
        assert (await stored(client)).total == 14


@on_both_backends
async def test_writer_that_was_away_does_not_win_a_vote_that_is_over() -> None:
    server = InlineServer()

    class LeavingTill(WrongTill):
        def apply(self, price: int) -> int:
            if price == 13 and self is wrong.state:
                server.cut_off.add("wrong")
            return super().apply(price)

    async with (
        client_of(server) as client,
        client_of(server, name="wrong") as other,
        client.replicated(PATH, Till) as healthy,
        other.replicated(PATH, LeavingTill, snapshot_bytes=0) as wrong,
    ):
        await healthy.submit(1)
        await anyio.sleep(1)
        await wrong.submit(13)
        await anyio.sleep(0.1)
        await healthy.snapshot()
        await client.set(f"{PATH}/checkpoint", b"")  # as if the later verdict reached the wrong replica late
        server.heal()
        await anyio.sleep(20)

        assert await healthy.submit(0) == 14
        with pytest.raises(StateDiverged):
            await wrong.wait(9, timeout=30)


@on_both_backends
async def test_many_replicas_can_ask_for_a_snapshot_at_once() -> None:
    async with client_of(InlineServer()) as client, AsyncExitStack() as stack:
        replicas = [await stack.enter_async_context(client.replicated(PATH, Till)) for _ in range(6)]
        with anyio.fail_after(30):
            async with anyio.create_task_group() as tasks:
                for replica in replicas:
                    tasks.start_soon(replica.snapshot)


@on_both_backends
async def test_damaged_snapshot_does_not_displace_the_last_intact_snapshot() -> None:
    async with client_of(InlineServer()) as client, client.replicated(PATH, Till) as till:
        await till.submit(1)
        await till.snapshot()
        for _ in range(2):
            await till.snapshot()
            newest = max(await client.get_children(f"{PATH}/snapshots"))
            await client.set(f"{PATH}/snapshots/{newest}/0", b"damaged")

        assert (await stored(client)).total == 1


@on_both_backends
async def test_silent_replica_does_not_prevent_snapshots() -> None:
    server = InlineServer()
    async with client_of(server, name="silent") as silent, silent.replicated(PATH, Till) as first:
        await first.submit(1)
        await anyio.sleep(1)
        server.cut_off.add("silent")

        async with client_of(server) as client, client.replicated(PATH, Till) as second:
            await second.snapshot(timeout=7)
        server.heal()


@on_both_backends
async def test_change_outside_of_apply_is_found_without_another_replica() -> None:
    async with client_of(InlineServer()) as client:
        async with client.replicated(PATH, Till, snapshot_bytes=0) as till:
            till.state.sales.append(99)
            await till.submit(1)
            with pytest.raises(StateDiverged, match="position 1 differs in sales"):
                await till.wait(2, timeout=5)

        assert await stored(client) == Till([1], 1)


@on_both_backends
async def test_apply_that_is_not_deterministic_stops_until_it_is_corrected() -> None:
    clock = itertools.count(5)

    class Stamping(Till):
        def apply(self, price: int) -> int:
            return super().apply(next(clock))

    async with client_of(InlineServer()) as client:
        with pytest.raises(StateDiverged):
            async with client.replicated(PATH, Stamping) as till:
                await till.submit(1)

        assert await stored(client) == Till([1], 1)


@on_both_backends
async def test_codec_that_loses_data_saves_no_snapshot() -> None:
    lossy: Codec[Till] = Codec(lambda till: b"%d" % till.total, lambda data: Till([], min(int(data), 5)))
    async with (
        client_of(InlineServer()) as client,
        client.replicated(PATH, Till, snapshots=lossy, snapshot_bytes=0) as till,
    ):
        await till.submit(7)
        await anyio.sleep(1)

        assert await client.exists(f"{PATH}/snapshots") is None


@on_both_backends
async def test_release_that_changes_earlier_commands_needs_a_higher_version() -> None:
    async with client_of(InlineServer()) as client:
        async with client.replicated(PATH, WrongTill) as till:
            await till.submit(13)

        with pytest.raises(StateDiverged, match="version=1"):
            await stored(client)
        async with client.replicated(PATH, Till, version=1) as corrected:
            assert await corrected.submit(1) == 14
        with pytest.raises(StateDiverged, match="version=2"):
            await stored(client, WrongTill)


@dataclass
class Careless:
    values: dict[str, str] = field(default_factory=dict)

    def apply(self, mistake: str) -> None:
        anything: Any = self
        match mistake:
            case "None":
                anything.values["a"] = None
            case "set":
                anything.values["a"] = {1}
            case "cache":
                anything.cache = 1
            case "exit":
                sys.exit(1)
            case "repair":
                self.values["a"] = "repaired"
                vars(self).pop("cache", None)


@pytest.mark.parametrize(("mistake", "place"), [("set", "Careless.values"), ("cache", "Careless.cache")])
@on_asyncio
async def test_command_repairs_a_value_that_cannot_be_stored(
    mistake: str, place: str, caplog: pytest.LogCaptureFixture
) -> None:
    async with client_of(InlineServer()) as client:
        async with client.replicated(PATH, Careless, snapshot_bytes=0) as careless:
            await careless.submit(mistake)
        assert place in caplog.text

        async with client.replicated(PATH, Careless) as careless:
            with pytest.raises(UnsupportedState, match=place):
                await careless.snapshot()
            await careless.submit("repair")
            await careless.snapshot()

        assert await stored(client, Careless) == Careless({"a": "repaired"})


@on_both_backends
async def test_value_of_another_supported_type_is_stored() -> None:
    async with client_of(InlineServer()) as client, client.replicated(PATH, Careless) as careless:
        await careless.submit("None")
        await careless.snapshot()

        assert (await stored(client, Careless)).values == {"a": None}


@on_both_backends
async def test_exit_in_apply_stops_only_the_replica() -> None:
    async with client_of(InlineServer()) as client, client.replicated(PATH, Careless) as careless:
        with pytest.raises(CommandAborted, match="SystemExit"):
            await careless.submit("exit")
        await anyio.sleep(1)

        assert await client.get_children(f"{PATH}/checkpoint") == []


@on_both_backends
async def test_foreign_data_is_passed_over() -> None:
    async with client_of(InlineServer()) as client, client.replicated(PATH, Till) as till:
        for number, data in enumerate((b"", b"[1]", b'{"position":"a"}', b"CRB1" + b"\xff" * 40), 1):
            await Log(client, f"{PATH}/log").append(data)
            await client.put(f"{PATH}/checkpoint/stranger", data)
            await client.set(f"{PATH}/checkpoint", data)

            assert (await stored(client)).total == number - 1
            assert await till.submit(1) == number
        await till.snapshot(timeout=1)


@on_both_backends
async def test_two_snapshots_make_room_after_a_full_quota() -> None:
    async def set_quota(znodes: int) -> None:
        limits = b"count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=%d" % znodes
        await client.put(f"/zookeeper/quota{PATH}/zookeeper_limits", limits, make_parents=True)

    async with client_of(InlineServer()) as client:
        async with client.replicated(PATH, Till) as till:
            await set_quota(50)
            with suppress(QuotaExceeded):
                for _ in range(100):
                    total = await till.submit(1)
        assert total < 50

        async with client.replicated(PATH, Till, snapshot_bytes=5000) as till:
            await set_quota(70)
            await till.snapshot()
            await till.snapshot()
            await set_quota(50)
            for _ in range(60):
                await till.submit(1)
                await anyio.sleep(0.1)

        assert (await stored(client)).total == total + 60


@dataclass
class Names:
    names: list[str] = field(default_factory=list)

    def apply(self, count: int) -> None:
        self.names += [f"{number:040}" for number in range(count)]


@on_both_backends
async def test_commands_of_all_replicas_wait_while_a_large_state_is_encoded() -> None:
    async def submit(replica: Any) -> None:
        for count in (15_000, *[1] * 10):
            await replica.submit(count)

    async with client_of(InlineServer()) as client:
        async with (
            client.replicated(PATH, Names) as one,
            client.replicated(PATH, Names) as two,
            anyio.create_task_group() as tasks,
        ):
            for replica in (one, two):
                tasks.start_soon(submit, replica)
                tasks.start_soon(replica.snapshot)

        assert len((await stored(client, Names)).names) == 30_020
    assert gc.isenabled()


@on_both_backends
async def test_vote_is_repeated_after_a_lost_connection() -> None:
    server = InlineServer()
    async with (
        client_of(server, name="healthy") as other,
        client_of(server) as client,
        other.replicated(PATH, Till) as healthy,
        client.replicated(PATH, WrongTill) as wrong,
    ):
        await healthy.submit(1)
        await anyio.sleep(1)
        server.cut_off.add("healthy")
        await wrong.submit(13)
        await anyio.sleep(1)
        server.on_request = Once(Action.CUT_BEFORE, OpCode.SET_DATA)
        server.heal()

        with pytest.raises(StateDiverged):
            await wrong.wait(3, timeout=30)
        assert await healthy.submit(1) == 15


@on_both_backends
async def test_concurrent_requests_for_a_snapshot_all_end() -> None:
    async def save(replica: Any) -> None:
        await replica.submit(1)
        await replica.snapshot(timeout=30)

    async with client_of(InlineServer()) as client, AsyncExitStack() as stack:
        replicas = [await stack.enter_async_context(client.replicated(PATH, Till)) for _ in range(5)]
        async with anyio.create_task_group() as tasks:
            for replica in replicas:
                tasks.start_soon(save, replica)

        assert replicas[0].position < 50
