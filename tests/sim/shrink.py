"""Reduction of a failing seed: leaves out faults as long as the run still breaks the same rule.

This is delta debugging (Zeller & Hildebrandt 2002) on the list of faults. It first drops the faults after the failure,
then tries to drop each half, each quarter, and so on down to single faults, until none can be dropped. Dropping a fault
changes all later events, so the remaining failure may have another cause. But it breaks the same rule with fewer
events, which makes the trace easier to read.
"""

from collections.abc import Callable, Sequence
from functools import partial

from tests.sim.faults.kinds import Fault
from tests.sim.run import RunResult, run_seed

Keep = frozenset[int]
"""Positions in the list of faults that the seed draws."""


def rule_of(outcome: RunResult) -> str | None:
    """Return the name of the broken rule, which is the first part of the failure text; None if the run has passed."""
    return None if outcome.failure is None else outcome.failure.partition(":")[0]


def only(positions: Keep) -> Callable[[Sequence[Fault]], Sequence[Fault]]:
    return lambda faults: [fault for position, fault in enumerate(faults) if position in positions]


def shrink(
    outcome: RunResult,
    duration: float,
    on_progress: Callable[[str], None],
    *,
    recipes_only: bool = False,
    workloads: Sequence[str] = (),
) -> tuple[Keep, RunResult]:
    """Return the positions of the faults that are sufficient, and the run with only these. `on_progress` is called with
    progress."""
    rule = rule_of(outcome)
    assert rule is not None, "only a failing seed can be made smaller"
    kept: Keep = frozenset(at for at, fault in enumerate(outcome.faults) if fault.at <= outcome.simulated)
    again = partial(run_seed, outcome.seed, duration, recipes_only=recipes_only, workloads=workloads)
    best = again(keep=only(kept))
    size = max(1, len(kept) // 2)
    while True:
        ordered = sorted(kept)
        for start in range(0, len(ordered), size):
            trial = kept - frozenset(ordered[start : start + size])
            if trial == kept:
                continue
            result = again(keep=only(trial))
            if rule_of(result) == rule:
                kept, best = trial, result
                on_progress(f"{len(kept)} of {len(outcome.faults)} faults are enough")
        if size == 1 and len(kept) == len(ordered):
            return kept, best
        size = max(1, size // 2)
