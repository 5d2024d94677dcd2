"""The past of one job, from the history: its runs, its pauses, and the ticks that got no run."""

from collections.abc import Iterator
from enum import StrEnum
from typing import NamedTuple

from coord.admin.history.holders import PastHolder
from coord.admin.history.job_runs import PastRun, decode_claim
from coord.admin.history.pages import Bound, Coverage, HistoryReader, Selection
from coord.admin.history.results import EPOCH, MILLISECOND, PastChange
from coord.admin.history.tenures import read_holders_and_runs
from coord.admin.jobs.schedules import Plan, decode_note
from coord.admin.jobs.status import JobStatus, read_job, read_plan
from coord.admin.recognition import decode_name
from coord.admin.server_status import read_status
from coord_client import Client
from coord_protocol.extensions.history import HistoryScope
from coord_protocol.job_health import JobProblem
from coord_protocol.jobs import CLOCK, FORCED_SUFFIX, LOCK, Claim, ClockNote
from coord_protocol.paths import join


class RowKind(StrEnum):
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    RUNNING = "running"
    UNKNOWN = "unknown"
    """An early release has recorded no outcome, or the history lacks it."""
    MISSED = "missed"
    """Consecutive ticks have got no run, and never will."""
    OVERDUE = "overdue"
    """The latest tick has got no run, but a worker can still catch it up."""
    PAUSED = "paused"
    RESUMED = "resumed"


class RunRow(NamedTuple):
    """A run, a gap, or the start or end of a pause. Times that are unknown or do not apply are None."""

    outcome: RowKind
    tick_ms: int | None = None
    """The run's tick, or the first tick of a gap. With an interval, the start of the run or of the gap."""
    last_tick_ms: int | None = None
    """The last tick of a gap."""
    worker: str = ""
    """Name of the worker, or of the client that has paused or resumed the job."""
    started_ms: int | None = None
    ended_ms: int | None = None
    reason: str = ""
    """Reason why the run has failed."""
    is_forced: bool = False


class RunListing(NamedTuple):
    rows: list[RunRow]
    """The oldest row comes first."""
    coverage: Coverage
    is_truncated: bool
    is_history_off: bool
    """Whether the server has only the changes in its memory."""
    why_gaps_unknown: str
    """Reason why missed ticks may be left out; "" if all schedules were readable."""


async def read_runs(client: Client, path: str, limit: int) -> RunListing:
    """Return the latest `limit` rows. Raises `NoNode` if `path` is not a job."""
    reader = HistoryReader(client)
    zxid = await reader.read_current_zxid(path)
    plan, _, _ = await read_plan(client, path)
    history = (await read_status(client.session)).history
    job = await read_job(client, path, history.now_ms)

    # The job's own znode decides how far back to read. It changes at most twice for each row, and twice at its start.
    changes: list[PastChange] = []
    max_changes = 2 * limit + 4
    with client.session.lineage.pinned(path):
        selection = Selection(path, HistoryScope.ZNODE)
        coverage = await reader.read(selection, changes.append, newest=zxid, since=None, limit=max_changes)
        since = Bound(changes[-1].zxid - 1) if len(changes) == max_changes else None
        held = await read_holders_and_runs(reader, join(path, LOCK), current_zxid=zxid, since=since)
        steps = [step for change in changes if (step := await _read_step(reader, change))]

    # A gap comes before the run or the pause that has ended it.
    ordered = [(step.change.zxid, row) for step in steps for row in _describe_step(step)]
    ordered += [(run.zxid, _describe_run(holder, run)) for holder, run in held.items if run]
    rows = [row for _, row in sorted(ordered, key=lambda pair: pair[0])]
    if job is not None:
        rows += _describe_present_gap(job, history.now_ms)

    is_truncated = len(rows) > limit or since is not None
    coverage = coverage.merged(Coverage(held.gap, held.is_filtered))
    if len(rows) > limit:
        coverage = coverage._replace(gap=None)
    why_gaps_unknown = max(each.why_unreadable for each in (plan, *(step.before for step in steps)))
    return RunListing(rows[-limit:], coverage, is_truncated, not history.max_bytes, why_gaps_unknown)


class _Step(NamedTuple):
    """A change of the job's znode."""

    change: PastChange
    before: Plan
    after: Claim


async def _read_step(reader: HistoryReader, change: PastChange) -> _Step | None:
    old, new = decode_claim(change.path, change.old), decode_claim(change.path, change.new)
    if old is None or new is None:
        return None

    note = ClockNote(new.schedule)
    if new.schedule != old.schedule or new.is_paused != old.is_paused:  # the note tells since when ticks are owed
        calls: list[PastChange] = []
        selection = Selection(join(change.path, CLOCK), HistoryScope.ZNODE)
        await reader.read(selection, calls.append, newest=change.zxid, since=None, limit=1)
        note = note._replace(since_ms=_get_ms(change))
        if calls and (clock := calls[0].new):
            stored = decode_note(clock.data, clock.stat.mtime)
            note = stored if stored.schedule == new.schedule or new.is_paused else note
    return _Step(change, Plan(old, note), new)


def _describe_step(step: _Step) -> Iterator[RunRow]:
    change, before, after = step
    time_ms = _get_ms(change)
    if after.is_paused != before.claim.is_paused:
        if after.is_paused:
            yield from _describe_gap_before_change(before, time_ms)
            yield from _describe_gap(before, time_ms)
        kind = RowKind.PAUSED if after.is_paused else RowKind.RESUMED
        yield RunRow(kind, worker=change.author.name if change.author else "", started_ms=time_ms)
    elif after.run_ms and after.last_run != before.claim.last_run and before.claim != Claim() and not after.is_paused:
        claimed_ms = after.period_start_ms if after.schedule.cron else after.run_ms
        yield from _describe_gap_before_change(before, claimed_ms)
        yield from _describe_gap(before, claimed_ms)


def _describe_gap(plan: Plan, end_ms: int) -> Iterator[RunRow]:
    """Yield a row if runs were owed before `end_ms`. An interval has a gap only if it has become overdue."""
    if cron := plan.cron:
        if 0 < (first_ms := plan.find_owed().due_ms) < end_ms:
            yield RunRow(RowKind.MISSED, first_ms, cron.find_latest(end_ms - 1))
    elif not plan.schedule.cron and 0 < (due := plan.find_due()).overdue_ms < end_ms:
        yield RunRow(RowKind.MISSED, due.due_ms)


def _describe_gap_before_change(plan: Plan, end_ms: int) -> Iterator[RunRow]:
    """Yield a row if the claim's expression has missed ticks before `end_ms` and the first call with another one."""
    if plan.cron and plan.claim.schedule.cron and plan.schedule != plan.claim.schedule and not plan.claim.is_paused:
        yield from _describe_gap(Plan(plan.claim), min(plan.note.since_ms, end_ms))


def _describe_present_gap(job: JobStatus, now_ms: int) -> Iterator[RunRow]:
    yield from _describe_gap_before_change(job.plan, now_ms)
    if {JobProblem.OVERDUE, JobProblem.HANGS}.isdisjoint(job.problems):
        return
    latest_ms = job.due_ms
    if cron := job.plan.cron:
        latest_ms = cron.find_latest(now_ms)
        yield from _describe_gap(job.plan, latest_ms)
    yield RunRow(RowKind.OVERDUE, latest_ms)


def _describe_run(holder: PastHolder, run: PastRun) -> RunRow:
    znode, _, grant = holder
    claim, outcome = run.claim, run.outcome
    name = decode_name(znode.data) or znode.owner.name

    tick_ms = started_ms = 0
    if claim is not None:
        tick_ms = claim.period_start_ms if claim.schedule.cron else claim.run_ms
        started_ms = claim.run_ms
    elif outcome is not None:
        tick_ms, started_ms = outcome.scheduled_ms, outcome.started_ms
    if not started_ms and grant is not None:
        started_ms = _get_ms(grant)

    if znode.deletion is None:
        kind, ended_ms = RowKind.RUNNING, None
    else:
        kind = RowKind.FAILED if run.failure else RowKind.SUCCEEDED if outcome else RowKind.UNKNOWN
        ended_ms = outcome.ended_ms if outcome else _get_ms(znode.deletion)
    worker = name.removesuffix(FORCED_SUFFIX)
    return RunRow(kind, tick_ms or None, None, worker, started_ms or None, ended_ms, run.failure, worker != name)


def _get_ms(change: PastChange) -> int:
    return (change.time - EPOCH) // MILLISECOND
