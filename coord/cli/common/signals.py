"""Signal handling for commands that clean up when they are interrupted, or that forward signals to a child process."""

import signal
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager

import trio


@asynccontextmanager
async def on_signals(
    numbers: Iterable[signal.Signals], handle_signal: Callable[[signal.Signals], None]
) -> AsyncIterator[None]:
    """Within this scope, pass these signals to `handle_signal` instead of their default action."""

    async def listen() -> None:
        async for number in received:
            handle_signal(signal.Signals(number))

    with trio.open_signal_receiver(*numbers) as received:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(listen)
            yield
            nursery.cancel_scope.cancel()


@asynccontextmanager
async def cancelled_by_signals() -> AsyncIterator[None]:
    """Cancel the body on Ctrl-C, SIGTERM or SIGHUP. Further signals do not interrupt the cleanup."""
    with trio.CancelScope() as scope:
        async with on_signals((signal.SIGINT, signal.SIGTERM, signal.SIGHUP), lambda _: scope.cancel()):
            yield
