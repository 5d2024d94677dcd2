"""Common asyncio code in the function of each recipe, with each way in which its call can end.

An *idiom* awaits a step in its own way. Some idioms handle an error first, which can leave `Task.cancelling()` raised.
"""

import asyncio
import signal
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import product
from typing import Final

import anyio
import pytest

from coord_client import Client, Grant, stop_on_signals
from tests.client.backends import on_asyncio
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of

Step = Callable[[], Awaitable[None]]
Idiom = Callable[[Step], Awaitable[None]]


async def fail() -> None:
    raise ConnectionError


async def after_failed_group(step: Step) -> None:
    with suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(fail())
    await step()


async def after_timeout(step: Step) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(0.1):
            await asyncio.sleep(600)
    await step()


async def after_timeout_without_uncancel(step: Step) -> None:
    """Libraries that are older than `Task.uncancel` implement their timeouts like this."""
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().call_later(0.1, task.cancel)
    with suppress(asyncio.CancelledError):
        await asyncio.sleep(600)
    await step()


async def in_group(step: Step) -> None:
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(asyncio.sleep(600))
        await step()


async def in_group_after_failed_group(step: Step) -> None:
    await after_failed_group(lambda: in_group(step))


async def in_timeout(step: Step) -> None:
    async with asyncio.timeout(600):
        await step()


async def in_wait_for(step: Step) -> None:
    await asyncio.wait_for(step(), 600)


async def in_gather(step: Step) -> None:
    await asyncio.gather(step(), after_failed_group(step))


async def in_shield(step: Step) -> None:
    await asyncio.shield(step())


async def in_anyio_scope(step: Step) -> None:
    with anyio.fail_after(600):
        await step()


IDIOMS: Final = [
    after_failed_group,
    after_timeout,
    after_timeout_without_uncancel,
    in_group,
    in_group_after_failed_group,
    in_timeout,
    in_wait_for,
    in_gather,
    in_shield,
    in_anyio_scope,
]
LOOPS: Final = [
    "election.run",
    "election.running",
    "queue.run",
    "queue.running",
    "partitions.run",
    "partitions.running",
]
OUTCOMES: Final = {
    "loss": "called again",
    "release": "called again",
    "cancelled reply": "called again",
    "signal": "returned",
    "cancellation": "cancelled",
    "cancellation in a loss": "cancelled",
}


class Application:
    """A task that runs a recipe's loop. The first call of its function waits for a reply, in an idiom."""

    def __init__(self, client: Client, idiom: Idiom, loop: str) -> None:
        self._client = client
        self._idiom = idiom
        self._reply = asyncio.Future[None]()
        self._grants: list[Grant] = []
        self.task = asyncio.create_task(self._run(loop))

    async def _run(self, loop: str) -> None:
        name, method = loop.split(".")
        ids = [[0]] if name == "partitions" else []
        recipe = getattr(self._client, name)(f"/{name}", *ids, grace_period=0)
        async with stop_on_signals(self._client):
            if method == "run":
                await recipe.run(self._work)
            else:
                async with recipe.running(self._work):
                    await anyio.sleep_forever()

    async def _work(self, grant: Grant) -> None:
        self._grants.append(grant)
        if len(self._grants) == 1:
            await self._idiom(self._step)
        else:
            await grant.wait_for_stop()

    async def _step(self) -> None:
        try:
            await self._reply
        finally:
            await asyncio.sleep(0.1)  # a cleanup, during which a further cancellation can arrive

    async def end_call(self, ending: str) -> None:
        [grant] = self._grants
        match ending:
            case "loss":
                await self._client.delete(grant.fence().path)
            case "release":
                grant.release()
            case "cancelled reply":
                self._reply.cancel()
            case "signal":
                signal.raise_signal(signal.SIGTERM)
            case "cancellation":
                self.task.cancel()
            case "cancellation in a loss":
                await self._client.delete(grant.fence().path)
                await grant.wait_lost()
                self.task.cancel()

    def describe_outcome(self) -> str:
        if len(self._grants) > 1:
            return "called again"
        if not self.task.done():
            return "idle"
        if self.task.cancelled():
            return "cancelled"
        self.task.result()
        return "returned"


def build_cells() -> list[object]:
    cells: list[object] = []
    for idiom, loop, ending in product(IDIOMS, LOOPS, OUTCOMES):
        leaves_cancellation = idiom in (after_failed_group, after_timeout_without_uncancel)
        is_default = leaves_cancellation and loop.endswith("running") and ending in ("loss", "cancelled reply")
        cells.append(pytest.param(idiom, loop, ending, marks=[] if is_default else [pytest.mark.ci]))
    return cells


@pytest.mark.parametrize(("idiom", "loop", "ending"), build_cells())
@on_asyncio
async def test_loop_goes_on_until_the_application_ends_it(
    idiom: Idiom, loop: str, ending: str, caplog: pytest.LogCaptureFixture
) -> None:
    async with client_of(InlineServer()) as client:
        await client.queue("/queue").put(b"")
        application = Application(client, idiom, loop)
        await asyncio.sleep(1)

        await application.end_call(ending)
        await asyncio.sleep(40)

        outcome = application.describe_outcome()
        application.task.cancel()
        await asyncio.wait([application.task])

    errors = [record for record in caplog.records if record.levelname == "ERROR"]
    has_work_failed = ending == "cancelled reply"
    if has_work_failed and loop == "election.run":  # this call raises the errors of its function
        assert outcome == "cancelled"
    else:
        assert outcome == OUTCOMES[ending]
    has_endless_leftover = idiom is in_shield
    assert bool(errors) == (has_work_failed or has_endless_leftover)
