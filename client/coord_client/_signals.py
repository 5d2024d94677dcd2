"""`stop_on_signals`: turn SIGTERM and Ctrl-C into a planned stop. `coord_client.sync._signals` uses it for threads."""

import asyncio
import os
import signal
import threading
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from math import inf

import anyio

from coord_client._checks import Check
from coord_client._client import Client
from coord_client._grants.grant import Grant
from coord_client._grants.life_cycle import CLEAN_UP_TIME
from coord_client._runtime.event_loop import running_trio
from coord_client._runtime.logs import log
from coord_client._runtime.misuse import scope_function


@scope_function
async def stop_on_signals(client: Client, *others: Client) -> AsyncIterator[None]:
    """`async with connect(…) as client, stop_on_signals(client): …`: end the block at SIGTERM or Ctrl-C.

    The signal begins a planned stop of `client` and of the `others`. All their grants stop at the same time, and no
    queue gives out a further item. When all work with a grace period has ended, or has used up that period, the block
    is cancelled as by Ctrl-C. The `with` statement then ends without an error.

    A block that still runs 5 s later is cancelled again. A second Ctrl-C ends all grants at once, and a second SIGTERM
    does nothing.

    The scope replaces the handlers of both signals, and restores them at its end. Do not use it under a server that
    handles signals itself, such as uvicorn. Raises `RuntimeError` outside of the main thread.
    """
    for each in (client, *others):
        if not isinstance(each, Client):
            raise TypeError("this stop_on_signals needs an async client; for threads, import it from coord_client.sync")
    # The block is cancelled like the work of a grant.
    block = Grant("stop_on_signals", 0, Check("/"), deadline=inf, margin=0, grace_period=0)

    def interrupt() -> None:
        block._lose("the program is stopping") if block.should_stop() else block._stop()

    shutdown = Shutdown([client, *others], interrupt)
    with block._cancelling(), closing(shutdown), handling_signals(_in_task(shutdown.on_signal)):
        yield


class Shutdown:
    """The planned stop of some clients after a signal. It runs in their event loop.

    It calls `interrupt` when their work has ended. The block may swallow that interruption, or hang in its clean-up. So
    the end of the time for a clean-up, and each further Ctrl-C, call `interrupt` again.
    """

    def __init__(self, clients: Sequence[Client], interrupt: Callable[[], object]) -> None:
        for client in clients:
            client.session.require_own_loop()
        self._sessions = [client.session for client in clients]
        self._interrupt: Callable[[], object] | None = interrupt
        self._is_begun = False
        self._has_interrupted = False

    def close(self) -> None:
        """Record that the block has ended, and needs no interruption."""
        self._interrupt = None

    def on_signal(self, number: signal.Signals) -> None:
        if not self._is_begun:
            self._is_begun = True
            log.info("%s: stopping", number.name)
            self._begin()
        elif number is signal.SIGINT:
            for session in self._sessions:
                for grant in session.grants.held:
                    grant._abort()
            if self._has_interrupted:
                self._interrupt_block()

    def _begin(self) -> None:
        for session in self._sessions:
            session.grants.has_had_signal = True
            session.grants.stop()
        held = [grant for session in self._sessions for grant in session.grants.held]
        stopping = [grant for grant in held if grant._grace_period and grant.should_stop()]

        async def interrupt_after_work() -> None:
            try:
                for grant in stopping:
                    with anyio.CancelScope(deadline=grant._grace_ends_at):
                        await grant.wait_lost()
            finally:  # also if the client is closed meanwhile
                self._interrupt_block()
            await anyio.sleep(CLEAN_UP_TIME)
            self._interrupt_block()

        if waiter := next((session for session in self._sessions if not session.is_closed), None):
            waiter.start_soon(interrupt_after_work)
        else:
            self._interrupt_block()

    def _interrupt_block(self) -> None:
        self._has_interrupted = True
        if self._interrupt is not None:
            self._interrupt()


@contextmanager
def handling_signals(handle: Callable[[signal.Signals], object]) -> Iterator[None]:
    """Within the `with` block, call `handle` for SIGTERM and SIGINT. It runs in the main thread, at any point."""
    if threading.current_thread() is not threading.main_thread():
        raise RuntimeError("only the main thread gets signals; use stop_on_signals in the main thread")
    process = os.getpid()

    def on_signal(number: int, _: object) -> None:
        if os.getpid() == process:
            handle(signal.Signals(number))
        else:  # a forked child has inherited this handler, and its parent must be able to terminate it
            restoring.close()
            signal.raise_signal(number)

    with ExitStack() as restoring:
        for number in (signal.SIGTERM, signal.SIGINT):
            previous = signal.signal(number, on_signal)
            restoring.callback(signal.signal, number, signal.SIG_DFL if previous is None else previous)
        yield


def _in_task(handle: Callable[[signal.Signals], None]) -> Callable[[signal.Signals], object]:
    """Return a function that a signal handler may call. It runs `handle` in a task of the current event loop."""
    if trio := running_trio():
        return partial(trio.lowlevel.current_trio_token().run_sync_soon, handle)
    loop = asyncio.get_running_loop()

    async def call(number: signal.Signals) -> None:  # not a callback, as anyio needs a task to detect the loop
        handle(number)

    return lambda number: asyncio.run_coroutine_threadsafe(call(number), loop)
