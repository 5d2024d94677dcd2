"""Competes for a tick of a cron expression."""

from collections.abc import Awaitable, Callable
from datetime import timedelta
from math import inf

import anyio

from coord_client.recipes.once._cron import Cron
from coord_client.recipes.once._records import Claim
from coord_client.recipes.once._rules import MAX_EARLY_MS, Decision, claim_tick, decide, find_covered
from coord_client.recipes.once._worker import Reading, Win, Worker, warn
from coord_protocol.exception_groups import raising_first_error


class TickCall:
    """One call with a cron expression. It remembers its start through retries, because it has waited since then."""

    def __init__(self, worker: Worker, cron: Cron) -> None:
        self._worker = worker
        self._cron = cron
        self._called_ms: int | None = None
        """The cluster's time at the start of the call, or after a jump back."""

    async def win(self, until: float) -> Win | None:
        """Follow the claim rule until a claim succeeds, the rule gives no run, or the time `until` has passed."""
        worker = self._worker
        await worker.contender.try_delete_znode()  # left by an attempt that has failed
        queued_for_ms = None
        has_lock = False
        while True:
            is_last_try = anyio.current_time() >= until
            reading, decision = await self._decide()
            if queued_for_ms is not None and find_covered(reading.claim) < queued_for_ms:
                gives_up = is_last_try and not has_lock and not worker.waits
                if gives_up or queued_for_ms < decision.latest_ms:
                    message = (
                        "skipped: the tick at %s got no run, because an earlier run still held the lock; to limit "
                        "runs, pass --max-hold (in Python: max_hold)"
                    )
                    warn(worker.path, message, self._format(queued_for_ms))

            if worker.is_stopping or not decision.claims:
                await worker.contender.try_delete_znode()
                has_lost_tick = queued_for_ms is not None and not worker.waits
                if has_lost_tick or not await self._sleep(reading, decision, until) or is_last_try:
                    return None
                queued_for_ms = None
                has_lock = False
                continue

            if queued_for_ms is None:  # a try-lock first, because the next tick must not interrupt this request
                has_lock = await worker.contender.wait_until_granted(until=-inf)
            if has_lock:
                if win := await self._claim(reading, decision.latest_ms):
                    return win
                await worker.contender.try_delete_znode()
                queued_for_ms = None
                continue

            is_left_to_next_call = not worker.waits and queued_for_ms not in (None, decision.latest_ms)
            if is_last_try or is_left_to_next_call:
                return None
            queued_for_ms = decision.latest_ms
            has_lock = await self._wait_for_lock(reading, min(reading.to_loop_time(decision.next_ms), until))

    async def _decide(self) -> tuple[Reading, Decision]:
        """Read the job, and apply the claim rule. Store the first call of a new job."""
        worker = self._worker
        reading = await worker.read()
        now_ms = reading.now_ms
        is_new = self._called_ms is None or now_ms < self._called_ms
        if is_new:
            self._called_ms = now_ms
        assert self._called_ms is not None

        decision = decide(self._cron, reading.claim, called_ms=self._called_ms, now_ms=now_ms, waits=worker.waits)
        if is_new:
            self._warn_of_surprises(reading, decision)
        if reading.claim == Claim() and not decision.claims:
            await worker.write(Claim(schedule=self._cron.schedule, first_call_ms=self._called_ms), reading)
        return reading, decision

    def _warn_of_surprises(self, reading: Reading, decision: Decision) -> None:
        if reading.claim.tick_ms > reading.now_ms + MAX_EARLY_MS:
            message = (
                "no run until after %s, a tick that has already run; check the clocks of the servers, and if they are "
                "right now, empty the data of the job's znode"
            )
            warn(self._worker.path, message, self._format(reading.claim.tick_ms))
        elif decision.is_off_schedule:
            message = (
                "%s: the latest tick of %r in %s was at %s, %s ago; if a scheduler has made this call, give it the "
                "same expression, and pass its time zone as --tz (in Python: tz)"
            )
            age = timedelta(seconds=(reading.now_ms - decision.latest_ms) // 1000)
            cron, tz, _ = self._cron.schedule
            result = "late" if decision.claims else "skipped"
            warn(self._worker.path, message, result, cron, tz, self._format(decision.latest_ms), age)

    async def _sleep(self, reading: Reading, decision: Decision, until: float) -> bool:
        """Sleep towards the next tick. Return False at once if this call is not going to get that tick."""
        worker = self._worker
        tick_at = reading.to_loop_time(decision.next_ms)
        if not worker.waits:
            if worker.is_stopping or not decision.sleeps:
                return False
            if tick_at > until:
                message = "skipped: the timeout ends before the tick at %s; pass a timeout of at least 60 s"
                warn(worker.path, message, self._format(int(decision.next_ms)))
                return False
        await worker.sleep_until(until if worker.is_stopping else min(tick_at, until))
        return True

    async def _wait_for_lock(self, reading: Reading, until: float) -> bool:
        """Wait in the lock's queue until the grant, a new claim, or the time `until`. Return whether it was granted."""
        worker = self._worker
        stat, change = await worker.client.exists_and_watch(worker.path)
        has_lock = False

        async def wait_for_grant() -> None:
            nonlocal has_lock
            has_lock = await worker.contender.wait_until_granted()

        try:
            if stat is not None and stat.mzxid == reading.stat.mzxid:
                await _wait_for_first(wait_for_grant, change.wait, lambda: worker.sleep_until(until))
        finally:
            change.cancel()
        return has_lock

    async def _claim(self, reading: Reading, tick_ms: int) -> Win | None:
        worker = self._worker
        claim = claim_tick(self._cron, reading.claim, tick_ms, now_ms=reading.now_ms, worker=worker.client.name)
        return await worker.claim(claim, reading, self._cron.to_datetime(tick_ms))

    def _format(self, tick_ms: int) -> str:
        return self._cron.to_datetime(tick_ms).isoformat()


async def _wait_for_first(*waits: Callable[[], Awaitable[object]]) -> None:
    """Run the functions until one of them ends. Its error is raised without an exception group around it."""

    async def wait_and_cancel(wait: Callable[[], Awaitable[object]]) -> None:
        await wait()
        tasks.cancel_scope.cancel()

    with raising_first_error():
        async with anyio.create_task_group() as tasks:
            for wait in waits:
                tasks.start_soon(wait_and_cancel, wait)
