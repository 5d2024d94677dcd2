"""The shortcuts that give a lock in one round trip never give it to two holders.

A waiter with one znode ahead holds the lock when that znode is deleted, without another read. A new holder watches its
own znode only in the background.
"""

from collections.abc import Callable
from typing import Any

import anyio
from anyio.abc import TaskGroup

from coord_client import Client
from coord_client.recipes.holding import Lockable
from coord_protocol.jute import Record
from coord_protocol.requests import OpCode, SetDataRequest
from tests.client.backends import on_both_backends
from tests.client.inline_server import Action, InlineServer
from tests.client.opening import client_of, cut

PATH = "/lock"


class Waiters:
    """Contenders that keep the lock when they get it."""

    def __init__(self, tasks: TaskGroup) -> None:
        self.holders: list[str] = []
        """Names of all contenders that have got the lock."""
        self.scopes: dict[str, anyio.CancelScope] = {}
        self._tasks = tasks

    async def add(self, client: Client, name: str) -> None:
        self._tasks.start_soon(self._hold, client, name)
        await anyio.sleep(0.1)

    async def stop(self, name: str) -> None:
        self.scopes[name].cancel()
        await anyio.sleep(0.1)

    async def _hold(self, client: Client, name: str) -> None:
        self.scopes[name] = anyio.CancelScope()
        with self.scopes[name]:
            async with client.election(PATH, name=name):
                self.holders.append(name)
                await anyio.sleep_forever()


@on_both_backends
async def test_waiter_does_not_take_the_lock_when_waiters_ahead_give_up() -> None:
    for leaving in ("ab", "ba"):
        server = InlineServer()
        async with client_of(server) as client, anyio.create_task_group() as tasks:
            waiters = Waiters(tasks)
            for name in ("holder", "a", "b", "last"):
                await waiters.add(client, name)

            for name in leaving:
                await waiters.stop(name)
                assert waiters.holders == ["holder"]
            await waiters.stop("holder")

            assert waiters.holders == ["holder", "last"]
            tasks.cancel_scope.cancel()


@on_both_backends
async def test_waiter_that_a_hand_over_skips_does_not_take_the_lock() -> None:
    """The skipped waiter's znode and the leader's znode are deleted in one transaction."""
    for is_away in (False, True):
        server = InlineServer()
        async with client_of(server) as client, client_of(server) as skipped, anyio.create_task_group() as tasks:
            waiters, leadership = Waiters(tasks), await client.election(PATH).acquire()
            await waiters.add(skipped, "skipped")
            await waiters.add(client, "chosen")
            if is_away:
                server.is_reachable = False
                cut(server, skipped)

            await leadership.hand_over("chosen")
            await anyio.sleep(0.1)
            server.is_reachable = True
            await anyio.sleep(3)

            assert waiters.holders == ["chosen"]
            await waiters.stop("chosen")
            assert waiters.holders == ["chosen", "skipped"]
            tasks.cancel_scope.cancel()


@on_both_backends
async def test_waiter_reads_the_queue_if_the_release_is_reported_after_a_reconnect() -> None:
    """After a reconnect, the event for the holder's znode may come before the event for the waiter's own znode."""
    server = InlineServer()
    async with client_of(server) as client, client_of(server) as away, anyio.create_task_group() as tasks:
        waiters = Waiters(tasks)
        await waiters.add(client, "holder")
        await waiters.add(away, "away")
        first, own = (f"{PATH}/{name}" for name in server.children(PATH))
        server.is_reachable = False
        cut(server, away)
        server.remove(own)
        await waiters.stop("holder")
        await waiters.add(client, "next")

        server.on_request = lambda opcode, _: Action.HOLD if opcode == OpCode.SET_WATCHES2 else Action.SERVE
        server.is_reachable = True
        await away.session.wait_connected()
        await anyio.sleep(0.1)
        link = server.links[-1]
        assert link.held is not None
        [release] = [frame for frame in link.held if first.encode() in frame]
        later, link.held = [frame for frame in link.held if frame is not release], [release]
        link.release()
        link.held = later
        await anyio.sleep(0.1)
        link.release()
        await anyio.sleep(0.1)

        assert waiters.holders == ["holder", "next"]
        tasks.cancel_scope.cancel()


@on_both_backends
async def test_change_of_the_holders_znode_before_its_watch_is_reported() -> None:
    grants: list[Callable[[Client], Lockable[Any]]] = [
        lambda client: client.lock(PATH),
        lambda client: client.lock(PATH, layout="kazoo-semaphore"),
    ]
    changes: dict[str, Callable[[InlineServer, str], None]] = {
        "DELETED": InlineServer.remove,
        "DATA_CHANGED": lambda server, path: server.request(OpCode.SET_DATA, SetDataRequest(path, b"", -1)),
    }
    for grant in grants:
        for reason, change in changes.items():
            server = InlineServer()

            def change_first(
                opcode: OpCode, record: Record | None, server: Any = server, change: Any = change
            ) -> Action:
                path = getattr(record, "path", "")
                if opcode == OpCode.GET_DATA and path.startswith(f"{PATH}/"):
                    change(server, path)
                return Action.SERVE

            async with client_of(server) as client:
                server.on_request = change_first
                held = await grant(client).acquire()

                assert reason in await held.wait_lost(1)
