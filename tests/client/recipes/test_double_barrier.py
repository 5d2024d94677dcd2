"""Tests of the double barrier: all participants start and end together, and do not wait for dead ones."""

import time
from typing import Any

import anyio
import pytest

from coord_client import Client
from coord_client.recipes import DoubleBarrier
from coord_protocol.errors import LocalProtocolError, LockLost, WaitTimeout
from coord_protocol.requests import OpCode
from tests.client.backends import on_both_backends
from tests.client.inline_server import Action, InlineServer
from tests.client.lost_answers import at_every_write
from tests.client.opening import client_of, cut
from tests.client.strangers import in_thread, kazoo_of
from tests.client.ways import ClientWorld, in_every_way

PATH = "/a/round"
SECONDS = 0.1  # seconds of work, in tests where work must take time


class Diary:
    """A record of the participants' actions, in order."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    async def take_part(self, barrier: Any, seconds: float = 0.0) -> None:
        """Take part once and work for a while."""
        self.lines.append("comes")
        async with barrier:
            self.lines.append("works")
            await anyio.sleep(seconds)
            self.lines.append("is done")
        self.lines.append("leaves")

    def is_together(self, count: int, rounds: int = 1) -> bool:
        """Whether all entered before any worked, and all finished before any left."""
        words = ["comes"] * count, ["works", "is done"] * count, ["leaves"] * count
        expected = [sorted(each) for _ in range(rounds) for each in words]
        cut, found = 0, []
        for each in expected:
            found.append(sorted(self.lines[cut : cut + len(each)]))
            cut += len(each)
        return found == expected and cut == len(self.lines)


@in_every_way
async def test_participants_start_and_leave_together(world: ClientWorld) -> None:
    diary = Diary()
    async with world.connect() as client, world.connect() as other:
        async with anyio.create_task_group() as tasks:
            for number, each in enumerate((client, other, client)):
                tasks.start_soon(diary.take_part, world.recipes.DoubleBarrier(each, PATH, 3), number * 0.05)

        assert diary.is_together(3)
        assert await client.get_children(PATH) == []


@in_every_way
async def test_barrier_works_for_several_rounds(world: ClientWorld) -> None:
    """Fast participants enter again while slow ones are still leaving the last round."""
    begun: list[int] = []

    async def play(client: Client) -> None:
        barrier = world.recipes.DoubleBarrier(client, PATH, 2, timeout=20)
        for number in range(5):
            async with barrier:
                begun.append(number)

    async with world.connect() as one, world.connect() as two, anyio.create_task_group() as tasks:
        tasks.start_soon(play, one)
        tasks.start_soon(play, two)

    assert begun == sorted(list(range(5)) * 2)


@in_every_way
async def test_barrier_works_with_kazoo(world: ClientWorld) -> None:
    """Each participant works for some time: if a kazoo participant finishes at once, others can miss the start."""
    diary = Diary()

    def take_part_in_kazoo(count: int) -> None:
        barrier = kazoo.DoubleBarrier(PATH, count)
        diary.lines.append("comes")
        barrier.enter()
        diary.lines.append("works")
        time.sleep(SECONDS)
        diary.lines.append("is done")
        barrier.leave()
        diary.lines.append("leaves")

    async with world.connect() as client, kazoo_of(world) as kazoo:
        for ours, theirs in ((1, 1), (2, 1), (1, 2)):
            diary.lines.clear()
            with anyio.fail_after(20):
                async with anyio.create_task_group() as tasks:
                    for _ in range(ours):
                        barrier = world.recipes.DoubleBarrier(client, PATH, ours + theirs)
                        tasks.start_soon(diary.take_part, barrier, SECONDS)
                    for _ in range(theirs):
                        tasks.start_soon(in_thread, take_part_in_kazoo, ours + theirs)
            assert diary.is_together(ours + theirs)
            assert await client.get_children(PATH) == []


@at_every_write
async def test_participants_stay_together_when_any_reply_is_lost(server: InlineServer) -> None:
    diary = Diary()
    async with client_of(server, name="a") as a, client_of(server, name="b") as b, client_of(server, name="c") as c:
        async with anyio.create_task_group() as tasks:
            for seconds, client in ((1.0, a), (2.0, b), (0.0, c)):
                tasks.start_soon(diary.take_part, DoubleBarrier(client, PATH, 3), seconds)
        await anyio.sleep(5.0)

    assert diary.is_together(3)
    assert server.children(PATH) == []


@on_both_backends
async def test_each_waiting_participant_gets_one_event() -> None:
    server = InlineServer()
    diary = Diary()
    async with client_of(server) as client, anyio.create_task_group() as tasks:
        await client.ensure_path(PATH)
        for _ in range(9):
            tasks.start_soon(diary.take_part, DoubleBarrier(client, PATH, 10), 10.0)
            await anyio.sleep(0.1)
        assert server.count(OpCode.EXISTS) == 9
        tasks.start_soon(diary.take_part, DoubleBarrier(client, PATH, 10), 10.0)
        await anyio.sleep(1.0)

        # The last participant reads before and after it creates `ready`; the others read once after the start.
        assert server.count(OpCode.EXISTS) == 9 + 9 + 2
    assert diary.is_together(10)


@on_both_backends
async def test_participant_of_next_round_does_not_delay_last_round() -> None:
    """The last participant to leave enters again before the other has received the event that releases it."""
    server = InlineServer()

    async def play(client: Client) -> None:
        for _ in range(2):
            async with DoubleBarrier(client, PATH, 2):
                await anyio.sleep(1.0)

    def delay_news_for_the_other(opcode: OpCode, _: object) -> Action:
        participants = [name for name in server.children(PATH) if name != "ready"]
        if opcode == OpCode.MULTI and len(participants) == 1:
            owner = server.znodes[f"{PATH}/{participants[0]}"].owner
            server.cut_off |= {link.label for link in server.links if link.session_id != owner}
            server.on_request = lambda opcode, record: Action.SERVE
        return Action.SERVE

    async with client_of(server, name="a") as a, client_of(server, name="b") as b:
        with anyio.fail_after(20.0):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(play, a)
                tasks.start_soon(play, b)
                await anyio.sleep(0.5)
                server.on_request = delay_news_for_the_other
                await anyio.sleep(1.0)
                assert len(server.cut_off) == 1
                assert len(server.children(PATH)) == 1
                server.heal()


@on_both_backends
async def test_participants_do_not_wait_for_dead_one() -> None:
    server = InlineServer()
    diary = Diary()

    async def take_part_and_die() -> None:
        async with DoubleBarrier(b, PATH, 3):
            server.expire(b.session_id)
            await anyio.sleep_forever()

    async def die() -> None:
        with pytest.raises(LockLost, match="the session has expired"):
            await take_part_and_die()

    async with client_of(server, name="a") as a, client_of(server, name="b") as b, anyio.create_task_group() as tasks:
        tasks.start_soon(die)
        tasks.start_soon(diary.take_part, DoubleBarrier(a, PATH, 3), 1.0)
        tasks.start_soon(diary.take_part, DoubleBarrier(a, PATH, 3), 2.0)

    assert diary.is_together(2)


@on_both_backends
async def test_participant_that_dies_before_start_does_not_count() -> None:
    server = InlineServer()
    async with client_of(server, name="a") as a, client_of(server, name="b") as b:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(DoubleBarrier(b, PATH, 2).__aenter__)
            await anyio.sleep(1.0)
            server.cut_off.add("b")
            server.expire(b.session_id)
            with pytest.raises(WaitTimeout, match="fewer than 2 participants arrived within 5 s"):
                await DoubleBarrier(a, PATH, 2, timeout=5.0).__aenter__()
            tasks.cancel_scope.cancel()

        assert server.children(PATH) == []


@on_both_backends
async def test_waiting_participant_enters_again_in_next_session() -> None:
    server = InlineServer()
    diary = Diary()
    async with client_of(server, name="a") as a, client_of(server, name="b") as b, anyio.create_task_group() as tasks:
        tasks.start_soon(diary.take_part, DoubleBarrier(b, PATH, 2))
        await anyio.sleep(1.0)
        server.expire(b.session_id)
        await anyio.sleep(5.0)
        assert len(server.children(PATH)) == 1
        tasks.start_soon(diary.take_part, DoubleBarrier(a, PATH, 2))

    assert diary.is_together(2)


@on_both_backends
async def test_body_is_cancelled_before_others_can_leave() -> None:
    """Behind a partition, the participant stops by its own clock. The server's clock releases the others."""
    server = InlineServer()
    log: list[str] = []

    async def take_part_cut_off(b: Client) -> None:
        async with DoubleBarrier(b, PATH, 2):
            server.cut_off.add("b")
            try:
                await anyio.sleep_forever()
            finally:
                log.append("stopped")

    async def cut_off() -> None:
        async with client_of(server, name="b", timeout=9.0) as b:
            with pytest.raises(LockLost, match="could not be confirmed in time"):
                await take_part_cut_off(b)

    async with (
        server.expiring_in_time(),
        client_of(server, name="a", timeout=9.0) as a,
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(cut_off)
        async with DoubleBarrier(a, PATH, 2):
            pass
        log.append("left")

    assert log == ["stopped", "left"]


@on_both_backends
async def test_failed_body_leaves_without_waiting() -> None:
    server = InlineServer()
    diary = Diary()
    async with client_of(server, name="a") as a, client_of(server, name="b") as b, anyio.create_task_group() as tasks:
        tasks.start_soon(diary.take_part, DoubleBarrier(a, PATH, 2), 60.0)
        started = anyio.current_time()
        with pytest.raises(ZeroDivisionError):
            async with DoubleBarrier(b, PATH, 2):
                raise ZeroDivisionError

        assert anyio.current_time() - started < 5.0
        assert diary.lines == ["comes", "works"]


@on_both_backends
async def test_waiting_participant_notices_start_after_reconnect() -> None:
    server = InlineServer()
    diary = Diary()
    async with client_of(server, name="a") as a, client_of(server, name="b") as b, anyio.create_task_group() as tasks:
        tasks.start_soon(diary.take_part, DoubleBarrier(a, PATH, 2))
        await anyio.sleep(1.0)
        server.is_reachable = False
        cut(server, a)
        tasks.start_soon(diary.take_part, DoubleBarrier(b, PATH, 2))
        await anyio.sleep(3.0)
        server.is_reachable = True

    assert diary.is_together(2)


@on_both_backends
async def test_ready_znode_of_dead_round_does_not_start_next_one() -> None:
    """All participants died in their bodies, so `ready` was never deleted."""
    server = InlineServer()
    for path in ("/a", PATH, f"{PATH}/ready"):
        server.create(path)
    diary = Diary()
    async with client_of(server, name="a") as a, client_of(server, name="b") as b, anyio.create_task_group() as tasks:
        tasks.start_soon(diary.take_part, DoubleBarrier(a, PATH, 2))
        await anyio.sleep(1.0)
        assert diary.lines == ["comes"]
        tasks.start_soon(diary.take_part, DoubleBarrier(b, PATH, 2))

    assert diary.is_together(2)


@on_both_backends
async def test_barrier_is_reusable_but_not_reentrant() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        barrier = DoubleBarrier(client, PATH, 1)
        for _ in range(2):
            async with barrier:
                with pytest.raises(LocalProtocolError, match="in use"):
                    await barrier.__aenter__()
