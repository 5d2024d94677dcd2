"""Callers of locks with all kinds of options, which report to `tests.sim.checks.liveness`.

    long holds      Each client holds a lock of its own throughout the fault, while another client waits for that lock.
    the busy lock   All clients call one lock in a burst: before the fault, during it, or after it.

Unlike the other programs, these clients never disturb themselves, so that the fault is the only excuse for a delay.
"""

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, ExitStack, suppress
from math import inf
from typing import Final

import trio

from coord_client import Client, Held, Lock
from coord_client._session.options import DEFAULT_DRIFT, MAX_DRIFT
from coord_client.recipes.holding._requirements import require_margin
from coord_client.recipes.lock import LockLayout
from tests.sim.checks.exclusivity import Claim
from tests.sim.checks.liveness import CHECK_INTERVAL, Liveness, LockUsage
from tests.sim.generator.lock_load import LockLoad, draw_between
from tests.sim.programs.program import EXPECTED
from tests.sim.workloads.world import WorkloadWorld

CLIENTS: Final = 6
BUSY_LOCK: Final = "/grants/busy"

MIN_RENEWED_HOLD: Final = 0.5
"""Shortest `max_hold` in seconds that a holder may renew. More frequent renewals would only slow down the run."""

LEASE_TTL: Final = 1.0
"""Seconds for a lease. If the fault prevents its take-over, the lease must expire before the clients have recovered."""

Connect = Callable[[float], AbstractAsyncContextManager[Client]]
"""Opens a client with this `drift` on a new machine."""


class Contention:
    """All callers of one run."""

    def __init__(self, load: LockLoad, world: WorkloadWorld, liveness: Liveness) -> None:
        self._load = load
        self._world = world
        self._rng = world.rng
        self._liveness = liveness
        self._clients: list[Client] = []
        self._max_margins: dict[Client, float] = {}
        self._is_over = False

    async def run(self, connect: Connect) -> None:
        """Call locks until the clients have recovered from the fault, and close the clients. Raises `Violation`."""
        liveness = self._liveness
        self._check_regularly()
        async with AsyncExitStack() as stack:
            for _ in range(CLIENTS):
                drift = self._rng.choice((DEFAULT_DRIFT, DEFAULT_DRIFT, self._draw_up_to(MAX_DRIFT)))
                client = await stack.enter_async_context(connect(drift))
                self._clients.append(client)
                self._max_margins[client] = _find_max_margin(client)
                await trio.sleep(self._load.session_timeout / 3 / CLIENTS)  # spreads the pings over their interval

            async with trio.open_nursery() as nursery:
                self._start_long_holds(nursery)
                await self._call_busy_lock(nursery)
                await self._wait_for_recovery()
                await trio.sleep(3 * liveness.hand_off_time)
                self._is_over = True
                nursery.cancel_scope.cancel()
        liveness.check_losses()

    def _check_regularly(self) -> None:
        if not self._is_over:
            self._liveness.check()
            self._world.cluster.timeline.after(CHECK_INTERVAL, self._check_regularly)

    async def _wait_for_recovery(self) -> None:
        while trio.current_time() < self._liveness.recovered_at:
            await trio.sleep_until(self._liveness.recovered_at)

    def _draw_up_to(self, limit: float) -> float:
        return self._rng.choice((0.0, limit, self._rng.uniform(0.0, limit)))

    def _start_long_holds(self, nursery: trio.Nursery) -> None:
        for number, client in enumerate(self._clients):
            path = f"/grants/long-{number}"
            self._liveness.locks[path] = LockUsage(permits=1)
            for caller in client, self._clients[number - 1]:
                nursery.start_soon(self._call, caller, path, inf)
            if self._rng.random() < 0.5:
                nursery.start_soon(self._keep_reading, client)

    async def _keep_reading(self, client: Client) -> None:
        """Read regularly. A failed server may still answer reads, although it cannot extend the session."""
        while True:
            await trio.sleep(self._rng.uniform(0.0, self._load.session_timeout / 15))
            with suppress(*EXPECTED):
                await client.exists("/")

    async def _call_busy_lock(self, nursery: trio.Nursery) -> None:
        load = self._load
        rng = self._rng
        match rng.choice(("before", "during", "after")):
            case "during":
                await trio.sleep_until(self._liveness.fault_at - rng.uniform(0.0, load.calls / load.rate))
            case "after":
                await self._wait_for_recovery()

        self._liveness.locks[BUSY_LOCK] = LockUsage(load.permits)
        for _ in range(load.calls):
            await trio.sleep(rng.expovariate(load.rate))
            seconds = rng.uniform(0.0, 5 * self._world.cluster.profile.client_delay)
            timeout = rng.choice(load.timeouts)
            shared = rng.random() < load.reader_share
            nursery.start_soon(self._call, rng.choice(self._clients), BUSY_LOCK, seconds, timeout, shared)

    async def _call(
        self, client: Client, path: str, seconds: float, timeout: float | None = None, shared: bool = False
    ) -> None:
        """Ask for a lock once, and work under it for `seconds`."""
        permits = self._liveness.locks[path].permits
        margin = self._draw_up_to(self._max_margins[client])
        max_hold = None
        if self._rng.random() < self._load.max_hold_share:
            max_hold = draw_between(self._rng, 0.001, 100.0)
        layouts: list[LockLayout] = ["kazoo"]
        if permits == 1:
            layouts.append("curator-read-write" if shared else "curator")
        lock = client.lock(
            path,
            timeout=timeout,
            shared=shared,
            permits=permits,
            margin=margin,
            max_hold=max_hold,
            grace_period=self._rng.choice((0.0, self._draw_up_to(60.0))),
            layout=self._rng.choice(layouts),
        )

        async def work(held: Held) -> None:
            nonlocal seconds
            waiting.close()
            claim = Claim(client.name, held.token, lambda: held.lost is None, inf if shared else permits)
            self._world.exclusivity.begin(path, claim)
            self._liveness.begin_work(path)
            try:
                with trio.move_on_after(seconds):
                    await self._work_until_stopped(client, lock, held)
            finally:
                self._liveness.end_work(path)
                self._world.exclusivity.end(path, claim)
                seconds = 0.0  # `run` would otherwise exceed a short `max_hold` again and again

        with ExitStack() as waiting, suppress(*EXPECTED):
            self._liveness.begin_wait(path)
            waiting.callback(self._liveness.end_wait, path)
            await self._hold(client, lock, work, is_exclusive=permits == 1 and not shared)

    async def _hold(
        self, client: Client, lock: Lock, work: Callable[[Held], Awaitable[None]], *, is_exclusive: bool
    ) -> None:
        match self._rng.choice(self._load.styles):
            case "run" if is_exclusive:  # a candidate waits in the same queue as a lock's writer
                await client.election(lock.path, timeout=lock.timeout, margin=lock.margin, max_hold=lock.max_hold).run(
                    work
                )
            case "block" | "run":
                async with lock as held:
                    await work(held)
            case "lease":
                lease = lock.lease(f"job {self._rng.getrandbits(64)}")
                await lease.acquire(LEASE_TTL)
                async with lease.take_over() as held:
                    await work(held)
            case "acquire":
                held = await lock.acquire()
                await work(held)
                if held.lost is None:
                    await lock.release()
                else:  # a lost lock must become free without a release
                    self._liveness.allow_cleanup(lock.path, lock.margin)

    async def _work_until_stopped(self, client: Client, lock: Lock, held: Held) -> None:
        """Work with or without renewals. Report a loss, unless `max_hold` explains it."""
        max_hold = lock.max_hold or inf
        renews = max_hold >= MIN_RENEWED_HOLD and self._rng.random() < 0.7
        expires_at = trio.current_time() + max_hold
        try:
            while not held.should_stop():
                held.renew()
                expires_at = trio.current_time() + max_hold
                with trio.move_on_after(max_hold / 2 if renews else inf):
                    await held.wait_for_stop()
        finally:
            if held.lost is not None and trio.current_time() < expires_at and not self._is_over:
                description = f"{client.name} lost {lock.path}: {held.lost}"
                self._liveness.on_lost(description, lock.margin, client.session.options.drift)


def _find_max_margin(client: Client) -> float:
    """Return the longest margin that the client accepts. Bisection keeps the check independent of the limit's value."""
    accepted = 0.0
    rejected = client.session.timeout
    while rejected - accepted > 0.001:
        margin = (accepted + rejected) / 2
        try:
            require_margin(client, margin)
        except ValueError:
            rejected = margin
        else:
            accepted = margin
    return accepted
