"""A scheduler's call of `coord once --cron`, which outlasts an outage because the next call may be a day away."""

import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from math import ceil, inf
from typing import Final

import click
import trio

from coord.cli.common.exit_codes import ExitCode, Failure, choose_exit_code
from coord.cli.locks.run_options import LockOptions
from coord_client import Client, Run, SessionState
from coord_client.recipes.once import Cron, find_meant_tick
from coord_protocol.errors import CoordError, OperationTimeout
from coord_protocol.jobs import MAX_LATE_MS, Claim
from coord_protocol.printable import printable

POLL: Final = 0.25  # seconds between two looks at the state of the connection
REPORT_AFTER: Final = 2.0  # seconds without a connection until a terminal is told; an election takes less

Compete = Callable[[Client, float], AbstractAsyncContextManager[Run | None]]
"""Function that competes for a run, as a call that began at the given time of the event loop."""


def plan_call(cron: Cron, now_ms: int, max_late: float | None) -> tuple[int, float]:
    """Return the tick that a call is meant for, and the seconds for which it keeps trying; negative if it is too late.

    >>> hourly = Cron("0 * * * *")
    >>> plan_call(hourly, 3_601_000, None), plan_call(hourly, 3_590_000, 30), plan_call(hourly, 7_000_000, None)
    ((3600000, 600.0), (3600000, 40.0), (3600000, 200.0))
    """
    tick_ms = find_meant_tick(cron, now_ms)
    too_late_ms = inf if max_late is None else tick_ms + max_late * 1000
    return tick_ms, (min(now_ms + MAX_LATE_MS, cron.find_next(tick_ms), too_late_ms) - now_ms) / 1000


async def read_claim(client: Client, path: str) -> Claim:
    data, stat = await client.get(path)
    return Claim.decode(path, data, stat.mtime)


class ScheduledCall:
    """Connects and competes for a tick for as long as `plan_call` says. It reports a wait only on a terminal.

    The machine's clock only decides how long to try. The cluster's clock still decides which tick may run.
    """

    def __init__(self, options: LockOptions, path: str, cron: Cron, max_late: float | None) -> None:
        self._options = options
        self._path = path
        self._cron = cron
        self._max_late = max_late
        self._tick_ms = 0
        self._started_at = -inf
        self._give_up_at = -inf
        self._is_competing = True

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[Client]:
        """Begin the call, and open its session. Raises `OperationTimeout`."""
        self._tick_ms, patience = plan_call(self._cron, round(time.time() * 1000), self._max_late)
        self._started_at = trio.current_time()
        self._give_up_at = self._started_at + patience
        timeout = max(ceil(patience), self._options.session_timeout)
        refusal = ""

        async def observe(client: Client) -> None:
            nonlocal refusal
            session = client.session
            session.start_soon(self._report_wait, client)
            while not session.connections:
                if session.connector.is_certificate_refused:
                    refusal = session.last_error
                    connecting.cancel()
                    return
                await trio.sleep(POLL)

        with trio.CancelScope() as connecting:
            async with self._options.open_session(connect_timeout=timeout, observer=observe) as client:
                if not refusal:
                    yield client
                    return
        raise OperationTimeout(f"a certificate was refused: {refusal}", definite=True)

    @asynccontextmanager
    async def acquire(self, client: Client, compete: Compete) -> AsyncIterator[Run | None]:
        """Enter `compete`, and again after each outage. That is harmless, because no tick can be claimed twice."""
        async with AsyncExitStack() as stack:
            unanswered: CoordError | None = None
            while True:
                try:
                    run = await stack.enter_async_context(compete(client, self._started_at))
                    if run is None and unanswered is not None:
                        await self._refuse_lost_claim(client, unanswered)
                    break
                except CoordError as error:
                    if not error.definite:
                        unanswered = error
                    is_outage = choose_exit_code(error) is ExitCode.UNREACHABLE
                    if not is_outage or not await self._wait_for_connection(client):
                        raise
            self._is_competing = False
            yield run

    async def _wait_for_connection(self, client: Client) -> bool:
        """Return False if the call must give up."""
        with trio.move_on_at(self._give_up_at):
            while not (client.session.is_closed or client.session.connector.is_certificate_refused):
                await trio.sleep(POLL)
                if client.state is SessionState.CONNECTED:
                    return True
        return False

    async def _refuse_lost_claim(self, client: Client, error: CoordError) -> None:
        """Raise `Failure` if the call is skipped because of its own claim, whose answer was lost."""
        claim = await read_claim(client, self._path)
        if claim.worker == client.name and claim.period_start_ms >= self._tick_ms:
            raise Failure(
                f"{self._path}: the tick was claimed, but the command has not run: {error}; --force runs it",
                ExitCode.UNREACHABLE,
            )

    async def _report_wait(self, client: Client) -> None:
        connected_at = trio.current_time()
        while self._is_competing and sys.stderr.isatty():
            now = trio.current_time()
            if client.state is SessionState.CONNECTED:
                connected_at = now
            elif now - connected_at >= REPORT_AFTER:
                limit = f" for up to {self._give_up_at - now:.0f} s" if self._give_up_at - now >= 1 else ""
                click.echo(printable(f"waiting{limit}: no server reached: {client.session.last_error}"), err=True)
                return
            await trio.sleep(POLL)
