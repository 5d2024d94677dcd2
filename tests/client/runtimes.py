"""Run one test of a block on trio, on asyncio, on asyncio with eager tasks, and in a thread.

    @on_each_runtime(trio="the reason why the rule does not hold there")
    async def test_a_rule(stage: Stage) -> None: ...

The event loops have a virtual clock. For threads, the test's own thread runs the coroutine, which never suspends, and
the clock is real.
"""

import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial, wraps
from inspect import Parameter, Signature, signature
from typing import Any

import anyio
import pytest

from coord_client import Client, Grant
from coord_client.sync import ScopeEnded
from coord_client.sync._process import get_portal
from tests.client.backends import BACKENDS
from tests.client.in_threads import View
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of, open_sync_client


@dataclass
class Stage:
    """A client, and its server. The queue `/queue` has an item."""

    runtime: str
    server: InlineServer
    client: Client

    def on_server[T](self, function: Callable[..., T], *arguments: object) -> T:
        """Call a function in the thread of the event loop, to which the server belongs."""
        return get_portal().call(function, *arguments) if self.runtime == "threads" else function(*arguments)

    def revoke(self, grant: Grant) -> None:
        self.on_server(self.server.remove, grant.fence().path)

    def is_taken(self, grant: Grant) -> bool:
        return self.on_server(lambda path: path in self.server.znodes, grant.fence().path)

    async def wait_for_interruption(self) -> None:
        """Wait in a way that the end of a block interrupts. For a thread, that is a call to the client."""
        if self.runtime == "threads":
            async with self.client.watch("/queue") as changes:
                await changes.next(timeout=30)
        else:
            await anyio.sleep(600)
        pytest.fail("the block was not interrupted")

    async def swallow_interruption(self) -> None:
        with suppress(ScopeEnded if self.runtime == "threads" else anyio.get_cancelled_exc_class()):
            await self.wait_for_interruption()

    async def work(self, seconds: float) -> None:
        """Take a step that needs no client."""
        if self.runtime == "threads":
            time.sleep(seconds)
        else:
            await anyio.sleep(seconds)


class _OwnThread:
    """Replaces `Threads`, so that a `View` makes its calls in the test's thread."""

    async def call(self, function: Callable[[], Any], *, can_be_cancelled: bool = True) -> Any:
        return function()


def run_on(runtime: str, test: Callable[[Stage], Awaitable[None]]) -> None:
    server = InlineServer()

    async def main(opening: Any) -> None:
        async with opening as client:
            await client.queue("/queue").put(b"")
            await test(Stage(runtime, server, client))

    if runtime == "threads":
        with pytest.raises(StopIteration):
            main(View(_OwnThread(), open_sync_client("a", dial=server.dial))).send(None)
    else:
        BACKENDS[runtime](partial(main, client_of(server)))


def on_each_runtime(**exceptions: str) -> Callable[[Callable[..., Awaitable[None]]], Callable[..., None]]:
    """See the module's docstring. The test's first parameter is the `Stage`."""
    runtimes = [*BACKENDS, "threads"]
    assert set(exceptions) < set(runtimes)

    def decorate(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
        @wraps(test)
        def run(runtime: str, **arguments: object) -> None:
            run_on(runtime, partial(test, **arguments))

        _, *parameters = signature(test).parameters.values()
        run.__signature__ = Signature([*parameters, Parameter("runtime", Parameter.KEYWORD_ONLY)])
        return pytest.mark.parametrize("runtime", [each for each in runtimes if each not in exceptions])(run)

    return decorate
