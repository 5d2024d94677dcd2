"""When a job is due. This is computed from its schedule, because workers of earlier releases store no due time."""

from functools import lru_cache
from typing import Final, NamedTuple

from coord_client.recipes.once._cron import Cron
from coord_client.recipes.once._rules import find_covered, find_due_period, find_due_tick, find_used
from coord_protocol.job_health import find_promised
from coord_protocol.jobs import Claim, ClockNote, Due, Schedule

MAX_EXPRESSION_LENGTH: Final = 1000  # characters; any client can store an expression, and it is read in each update


class Plan(NamedTuple):
    """A job's last claim, and the note of its last caller. A pause is not considered."""

    claim: Claim
    note: ClockNote = ClockNote()

    @property
    def schedule(self) -> Schedule:
        """The newest schedule, which may have had no run yet."""
        return self.note.schedule if any(self.note.schedule) else self.claim.schedule

    @property
    def cron(self) -> Cron | None:
        """The newest schedule; None for an interval, and if it is unreadable."""
        cron = _parse(self.schedule)
        return cron if isinstance(cron, Cron) else None

    @property
    def why_unreadable(self) -> str:
        """Reason why this machine cannot read an expression or a zone of the job; "" if it can."""
        parsed = map(_parse, (self.schedule, self.claim.schedule))
        return next((reason for reason in parsed if isinstance(reason, str)), "")

    def find_due(self) -> Due:
        """Return the run that follows the claim. During a change of the schedule, the later of two runs counts."""
        if self.why_unreadable:
            return find_promised(self.claim, self.note)
        return max(self._find_due(self.claim.schedule), self._find_due(self.schedule))

    def find_owed(self) -> Due:
        """Return the first run of the newest schedule after the claim."""
        return self._find_due(self.schedule)

    def find_next(self, now_ms: int) -> int:
        """Return the next tick, or the end of the period, which may have passed; 0 if it is unknown."""
        if cron := self.cron:
            return find_due_tick(cron, max(now_ms, find_covered(self.claim))).due_ms
        return self.find_owed().due_ms

    def _find_due(self, schedule: Schedule) -> Due:
        claim = self.claim
        cron = _parse(schedule)
        if isinstance(cron, Cron):
            return find_due_tick(cron, find_used(cron, claim, self.note.since_ms))
        # Waiting workers keep their rhythm after a late run, and the servers' metric counts on that.
        is_promised = find_promised(claim, self.note).due_ms
        start_ms = max(claim.period_start_ms if is_promised else claim.run_ms, claim.first_call_ms, claim.tick_ms)
        return find_due_period(schedule.interval_ms, start_ms) if schedule.interval_ms and start_ms else Due()


def decode_note(data: bytes | None, mtime: int) -> ClockNote:
    """Return the note in the znode `clock`. An earlier release's note counts from the time at which it was written."""
    note = ClockNote.decode(data or b"") or ClockNote()
    return note._replace(since_ms=note.since_ms or mtime)


def _parse(schedule: Schedule) -> Cron | str | None:
    """Return None without an expression, and the reason if the expression or its zone is unreadable."""
    if len(schedule.cron) + len(schedule.tz) > MAX_EXPRESSION_LENGTH:
        return f"its expression is longer than {MAX_EXPRESSION_LENGTH:,} characters"
    return _parse_cron(schedule) if schedule.cron else None


@lru_cache(maxsize=1024)
def _parse_cron(schedule: Schedule) -> Cron | str:
    try:
        return Cron.from_stored(schedule)
    except ValueError as error:
        return str(error)
