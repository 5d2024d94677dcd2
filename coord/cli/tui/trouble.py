"""Decides which holdings are in trouble. A healthy application has no trouble, however busy it is."""

import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from coord.admin import HoldingKind
from coord.admin.recognition import Container
from coord.cli.common.formatting import count
from coord.cli.tui.holdings import Holding, QueuedZnode, Trouble
from coord.cli.tui.model import ClusterView

LOW_TIME_SHARE: Final = 1 / 3
"""Share of the TTL below which a holder's time runs low. A client renews after a third of the TTL, so below this share
it has missed a renewal by another third."""

DEFAULT_SLOW: Final = 60.0
"""Seconds after which a wait or a job is slow. This is longer than the usual session timeouts, so the normal wait for
the session of a dead holder is not slow."""

# The elections of kazoo and Curator have the znodes of locks. Their candidates wait for days, and only the path tells.
_names_election = re.compile(r"leader|(?<![a-z])elect", re.IGNORECASE).search


def with_trouble(model: ClusterView, slow: float) -> ClusterView:
    """Return the model with the trouble of each holding. The holder that causes the trouble becomes the first holder.

    `slow`: seconds after which a wait for a lock, a held job, or a due job is trouble.
    """

    def judged(holding: Holding) -> Holding:
        if not (trouble := dict(_trouble_of(model, holding, slow))):
            return holding
        holders = holding.holders
        if Trouble.OLD_JOB in trouble:
            holders = sorted(holders, key=model.age_of, reverse=True)
        holders = sorted(holders, key=lambda each: not runs_low(each))
        return holding._replace(trouble=trouble, holders=holders)

    return replace(model, holdings=list(map(judged, model.holdings)))


def runs_low(contender: QueuedZnode) -> bool:
    """Return whether the contender's session or lease is about to expire."""
    return contender.lease.remaining_ms < LOW_TIME_SHARE * contender.lease.ttl_ms


def _trouble_of(model: ClusterView, holding: Holding, slow: float) -> Iterator[tuple[Trouble, str]]:
    """Yield each trouble with its text, in the order of `Trouble`."""
    if any(map(runs_low, holding.holders)):
        yield Trouble.EXPIRING, "time runs low"
    if holding.quota:
        yield Trouble.QUOTA, f"{holding.quota.fraction:.0%} full"
    elif holding.kind is Container.QUEUE:
        if holding.summary.dead_letters:
            yield Trouble.DEAD_LETTERS, f"{count(holding.summary.dead_letters)} dead"
        if (held := max(map(model.age_of, holding.holders), default=0.0)) >= slow:
            yield Trouble.OLD_JOB, f"job held {_roughly(held)}"
        if holding.summary.oldest_due_age >= slow:
            yield Trouble.LONG_WAIT, f"job waits {_roughly(holding.summary.oldest_due_age)}"
    elif holding.kind in (HoldingKind.LOCK, HoldingKind.SEMAPHORE) and holding.waiting:
        waited = model.age_of(holding.waiting[0])
        if waited >= slow and not _names_election(holding.path):
            yield Trouble.LONG_WAIT, f"{count(len(holding.waiting))} waiting for {_roughly(waited)}"


def _roughly(seconds: float) -> str:
    """Format a duration in one unit, so that the text is short and rarely changes.

    >>> [_roughly(each) for each in (7.9, 130, 7300, 200_000)]
    ['7s', '2m', '2h', '2d']
    """
    unit, length = next((each for each in (("d", 86_400), ("h", 3600), ("m", 60)) if seconds >= each[1]), ("s", 1))
    return f"{seconds // length:.0f}{unit}"
