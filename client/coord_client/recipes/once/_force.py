"""The calls of the commands that follow no claim rule: a forced run, and the announcement of a schedule."""

from collections.abc import AsyncIterator
from functools import partial

from coord_client._checks import Check
from coord_client._grants.grant import require_grace_period
from coord_client._operations.base_client import BaseClient
from coord_client._runtime.misuse import scope_function
from coord_client._runtime.retry import TEMPORARY
from coord_client.recipes.holding import hold
from coord_client.recipes.holding._requirements import require_max_hold
from coord_client.recipes.once._cron import Cron
from coord_client.recipes.once._job import MAX_INTERVAL
from coord_client.recipes.once._rules import decide, find_used
from coord_client.recipes.once._run import Run, begin_run, noting_end
from coord_client.recipes.once._ticks import claim_latest
from coord_client.recipes.once._worker import Win, Worker
from coord_protocol.errors import ApiError, InvalidRecord, NoNode
from coord_protocol.job_health import find_last_outcome
from coord_protocol.jobs import Claim, ClockNote, Schedule
from coord_protocol.paths import validate_path
from coord_protocol.printable import printable_time


@scope_function
async def repeat_now(
    client: BaseClient, path: str, schedule: Cron | float | None, *, max_hold: float | None, grace_period: float
) -> AsyncIterator[Run]:
    """Wait for a job's lock, and yield a `Run` at once, even in a pause. This is `coord once --force`.

    The run is for the latest tick of `schedule`, or else of the stored expression. Without either, it is for now. It
    claims that tick if a worker would catch it up, and uses up nothing else.

    Raises `NoNode` if there is neither a schedule nor a job: a mistyped path would give a run under another lock.
    """
    validate_path(path)
    require_grace_period(grace_period)
    require_max_hold(max_hold)
    worker = Worker(client, path, None, waits=True, grace_period=grace_period)
    run = await begin_run(worker, partial(_force, worker, schedule), MAX_INTERVAL)
    assert run is not None
    async with hold(run):
        with noting_end(run, max_hold):
            yield run


async def _force(worker: Worker, schedule: Cron | float | None, until: float) -> Win | None:
    if schedule is None:
        await _require_job(worker)
    reading = await worker.read()  # refuses a znode that is not a job's, before the lock is created below it
    while not worker.is_stopping:
        if not await worker.wait_for_lock(until):
            reading = await worker.read(reading)
            continue

        reading = await worker.read()
        stored, now_ms = reading.claim, reading.now_ms
        note = await worker.view.read_note() or ClockNote()
        cron = schedule if isinstance(schedule, Cron) else _parse_stored(worker.path, stored.schedule)
        changed = None if isinstance(schedule, Cron) else _parse_stored(worker.path, note.schedule)
        for each in changed, cron:
            if each is not None and stored != Claim():
                since_ms = note.since_ms if note.schedule == each.schedule else now_ms
                if each.find_latest(now_ms) > find_used(each, stored, since_ms):
                    break
        else:
            scheduled_at = printable_time(now_ms) if cron is None else cron.to_datetime(cron.find_latest(now_ms))
            repetition = Win(scheduled_at, stored.last_run, now_ms, reading.read_at, await worker.read_outcome())
            return await _record_start(worker, stored, repetition)
        if win := await claim_latest(worker, each, reading, since_ms):
            return win
    return None


async def _record_start(worker: Worker, claim: Claim, win: Win) -> Win:
    """Note a run without a claim in the znode `outcome`, so that the job has failed if its worker dies."""
    last = find_last_outcome(claim, win.previous_outcome, is_over=True)
    started = last._replace(claim=claim.last_run, forced_by=worker.client.name, forced_ms=win.now_ms)
    try:
        await worker.client.transaction(Check(worker.contender.path), win.build_outcome_write(worker.path, started))
    except TEMPORARY:
        raise
    except ApiError, InvalidRecord:  # the run's end warns if its outcome is refused too
        return win
    return win._replace(outcome_data=started.encode())


async def _require_job(worker: Worker) -> None:
    stat = await worker.client.exists(worker.path)
    if stat is None or (not stat.data_length and await worker.view.read_note() is None):
        raise NoNode(worker.path, "check the path, or give --cron or --every for a new job", summary="no such job")


def _parse_stored(path: str, stored: Schedule) -> Cron | None:
    try:
        return Cron.from_stored(stored) if stored.cron else None
    except ValueError as error:
        raise InvalidRecord(path, f"its schedule cannot be used, so pass one: {error}") from None


async def announce(client: BaseClient, path: str, schedule: Cron | float, *, waits: bool) -> None:
    """Make a job or its new schedule known that this worker cannot run now. Its ticks are then owed a run."""
    validate_path(path)
    worker = Worker(client, path, schedule, waits=waits)
    try:
        reading = await worker.read()
        called_ms = reading.now_ms
        if isinstance(schedule, Cron):
            decision = decide(schedule, Claim(), called_ms=called_ms, now_ms=called_ms, waits=waits)
            if decision.claims:  # the tick that this call was meant for is owed a run
                called_ms = decision.latest_ms - 1
        await worker.announce(reading, called_ms)
    finally:
        worker.view.close()
