"""Reduce a failing sequence by leaving out steps while ZooKeeper and coord still differ.

This is delta debugging, as in `tests.sim.shrink`: try to leave out each half, then each quarter, down to single steps,
until every remaining step is needed. Leaving out steps can change the difference, but the result always has one.
"""

from collections.abc import Callable, Sequence

from tests.compatibility.differential.steps import Step

Differs = Callable[[Sequence[Step]], int | None]
"""Returns the step at which the servers differ, or None."""


def shrink(steps: Sequence[Step], differs: Differs) -> list[Step]:
    """Return a minimal sequence that still differs. Returns the given steps if the difference is not reproducible."""
    at = differs(steps)
    if at is None:
        return list(steps)
    kept = list(steps[: at + 1])
    if differs(kept) is None:  # the difference only appears in later steps
        kept = list(steps)
    size = max(1, len(kept) // 2)
    while True:
        before = len(kept)
        start = 0
        while start < len(kept):
            trial = kept[:start] + kept[start + size :]
            if differs(trial) is not None:
                kept = trial
            else:
                start += size
        if size == 1 and len(kept) == before:
            return kept
        size = max(1, size // 2)
