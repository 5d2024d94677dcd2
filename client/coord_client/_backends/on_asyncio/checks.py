"""The private facts of asyncio and anyio, and their checks: see `coord_client._runtime.facts`.

A check must not show in the program, so it starts no task and no thread. The facts about tasks are tried on plain
futures, for which the first client's top-level task waits. The facts about threads are checked where they are used,
on the program's own calls.
"""

import asyncio
import types
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Final

from coord_client._backends.on_asyncio import internals
from coord_client._backends.on_asyncio.internals import Future
from coord_client._runtime.facts import PrivateFact

_LOOP: Final = "asyncio or the event loop"
_OVERLAP: Final = "the next holder of a lock may begin beside {}"
_NOT_CANCELLED: Final = "a lost lock may not cancel a block that {}"

HOOKS: Final = PrivateFact(_LOOP, _OVERLAP.format("any task or thread that the previous block has left running"))
GATHER: Final = PrivateFact(_LOOP, _OVERLAP.format("the rest of a failed gather"))
SHIELD: Final = PrivateFact(_LOOP, _OVERLAP.format("a step in asyncio.shield"))
EXECUTOR_CALLS: Final = PrivateFact(_LOOP, _OVERLAP.format("a cancelled call of to_thread or run_in_executor"))
ANYIO_THREADS: Final = PrivateFact("anyio", _OVERLAP.format("a cancelled call of anyio.to_thread"))
WAITERS: Final = PrivateFact(_LOOP, _NOT_CANCELLED.format("a helper task has entered, as under gather"))
GENERATORS: Final = PrivateFact("Python", _NOT_CANCELLED.format("is in an async generator"))


async def check_tasks_and_futures() -> None:
    """Check the facts that need no thread, unless this process has done so."""
    if WAITERS.is_checked:  # the last one
        return
    loop = asyncio.get_running_loop()
    with HOOKS.checking():
        with _replacing(loop, "create_task") as result, closing(_do_nothing()) as coroutine:
            HOOKS.require(asyncio.ensure_future(coroutine) is result)
        with _replacing(loop, "run_in_executor"):
            HOOKS.require(await asyncio.to_thread(int) is None)  # the result is ready, so no other task runs meanwhile
    with SHIELD.checking():
        step = loop.create_future()
        shield = asyncio.shield(asyncio.gather(step))
        SHIELD.require(internals.find_shield(step) is shield)
        step.set_result(None)
    with GENERATORS.checking():
        GENERATORS.require(_is_waiting_generator_found())
    with GATHER.checking():
        step = loop.create_future()
        gathering = asyncio.gather(step)
        GATHER.require(not internals.is_abandoned_by_gather(step))
        gathering.set_result((None,))  # ends it before its step, as the error of another step would
        GATHER.require(internals.is_abandoned_by_gather(step))
    with WAITERS.checking():
        for wait in asyncio.ensure_future, asyncio.gather, asyncio.shield, lambda future: asyncio.wait([future]):
            WAITERS.require(await _is_waiter_found(loop, wait))


async def _do_nothing() -> None:
    pass


@contextmanager
def _replacing(loop: asyncio.AbstractEventLoop, method: str) -> Iterator[Future]:
    """Let a method of the loop object start nothing, and return a finished future, which this yields."""
    result = loop.create_future()
    result.set_result(None)
    attributes = vars(loop)
    wrapper = attributes.get(method)

    def stand_in(first: object, *_: object, **__: object) -> Future:
        if asyncio.iscoroutine(first):  # a tracing library may have wrapped the caller's coroutine in its own
            first.close()
        return result

    attributes[method] = stand_in
    try:
        yield result
    finally:
        del attributes[method]
        if wrapper is not None:
            attributes[method] = wrapper


async def _is_waiter_found(loop: asyncio.AbstractEventLoop, wait: Callable[[Future], Awaitable[object]]) -> bool:
    future = loop.create_future()
    waiters: list[object] = []

    def inspect() -> None:
        with WAITERS.checking():
            waiters.extend(internals.find_waiters(future))
        if not future.done():
            future.set_result(None)

    loop.call_soon(inspect)
    await wait(future)
    return asyncio.current_task() in waiters


def _is_waiting_generator_found() -> bool:
    @types.coroutine
    def pause() -> Generator[None]:
        yield

    async def generate() -> AsyncGenerator[None]:
        await pause()
        yield

    async def read() -> None:
        async for _ in generator:
            pass

    generator = generate()
    reader = read()
    reader.send(None)
    is_found = any(internals.find_generators(reader))
    with suppress(StopIteration):
        reader.send(None)
    return is_found
