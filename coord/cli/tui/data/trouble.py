"""Decides which rows are in trouble. A healthy application has no trouble, however busy it is."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from coord.admin import RecipeKind
from coord.admin.recognition import LOCK_KINDS
from coord.cli.common.formatting import count
from coord.cli.tui.data.rows import Owner, Row, Trouble
from coord.cli.tui.data.view import ClusterView
from coord_protocol.paths import is_within

LOW_TIME_SHARE: Final = 1 / 3
"""Share of the TTL below which a holder's time runs low. A client renews after a third of the TTL, so below this share
it has missed a renewal by another third."""

DEFAULT_SLOW: Final = 60.0
"""Seconds after which a hold, a wait or a job is slow. This is longer than the usual session timeouts, so the normal
wait for the session of a dead holder is not slow."""

TIME_UNITS: Final = (("d", 86_400), ("h", 3600), ("m", 60))


@dataclass(frozen=True, slots=True)
class TroubleRules:
    """The operator's idea of what is normal."""

    slow: float = DEFAULT_SLOW
    """Seconds after which a hold, a wait, or a job is trouble."""

    elections: Sequence[str] = ()
    """Subtrees whose locks are really elections of kazoo or Curator, and so are held and awaited for days."""


def flag_trouble(view: ClusterView, rules: TroubleRules) -> ClusterView:
    """Return the view with the trouble of each row. In each row, the most worrying holder comes first."""
    rows = []
    for row in view.rows:
        if row.kind is RecipeKind.LOCK and any(is_within(row.path, subtree) for subtree in rules.elections):
            rows.append(_flag_row(view, row._replace(kind=RecipeKind.ELECTION), rules.slow))
        else:
            rows.append(_flag_row(view, row, rules.slow))
    return replace(view, rows=rows)


def is_running_low(owner: Owner) -> bool:
    """Return whether a session is about to expire. Nothing renews a lease in the background, so it may run out."""
    return owner.lease.kind == "session" and owner.lease.remaining_ms < LOW_TIME_SHARE * owner.lease.ttl_ms


def _flag_row(view: ClusterView, row: Row, slow: float) -> Row:
    trouble = dict(_find_trouble(view, row, slow))
    if not trouble:
        return row

    def rank(holder: Owner) -> tuple[bool, bool, float]:
        return is_running_low(holder), holder.lease.kind == "session", view.hold_seconds(holder)

    holders = sorted(row.holders, key=rank, reverse=True)
    return row._replace(trouble=trouble, holders=holders)


def _find_trouble(view: ClusterView, row: Row, slow: float) -> Iterator[tuple[Trouble, str]]:
    """Yield each kind of trouble with its text, in the order of `Trouble`."""
    if any(map(is_running_low, row.holders)):
        yield Trouble.EXPIRING, "time runs low"
    if row.quota:
        yield Trouble.QUOTA, f"{row.quota.fraction:.0%} full"

    # A lease is meant to last long, and ends by itself, so neither its hold nor the wait for it is trouble.
    sessions = [holder for holder in row.holders if holder.lease.kind == "session"]
    is_leased = bool(row.holders) and not sessions
    if row.kind in LOCK_KINDS and not is_leased:
        # The hold alone counts, because waiters with a timeout come and go, and try-locks never join the queue.
        if any(view.hold_seconds(holder) >= slow for holder in sessions):
            waiting = f", {count(len(row.waiters))} waiting" if row.waiters else ""
            yield Trouble.LONG_HOLD, f"long hold{waiting}"
        elif row.waiters and (waited := view.age(row.waiters[0])) >= slow:
            yield Trouble.LONG_WAIT, f"{count(len(row.waiters))} waiting for {_format_roughly(waited)}"

    if row.kind is RecipeKind.QUEUE:
        if row.summary.dead_letters:
            yield Trouble.DEAD_LETTERS, f"{count(row.summary.dead_letters)} dead"
        if (held := view.longest_hold(row)) >= slow:
            yield Trouble.OLD_JOB, f"job held {_format_roughly(held)}"
        if row.summary.oldest_due_age >= slow:
            yield Trouble.LONG_WAIT, f"job waits {_format_roughly(row.summary.oldest_due_age)}"


def _format_roughly(seconds: float) -> str:
    """Format a duration in one unit, so that the text is short and rarely changes.

    >>> [_format_roughly(seconds) for seconds in (7.9, 130, 7300, 200_000)]
    ['7s', '2m', '2h', '2d']
    """
    for suffix, unit_seconds in TIME_UNITS:
        if seconds >= unit_seconds:
            return f"{int(seconds // unit_seconds)}{suffix}"
    return f"{int(seconds)}s"
