"""Open defects of merged subtrees that the simulator finds.

A failed run is an expected failure only if it breaks one of a defect's rules, and has reached the situation that the
defect needs. Every other failure fails the tests. When a defect is fixed, `test_known_defects.py` fails until the
defect is removed from this list.
"""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from coord.sim.faults import CrashAfterHeal, Fault
from coord.sim.limits import value_of
from coord.sim.run import RunResult
from coord.sim.swarm import Profile

LOST_MERGED_WRITES = (
    "no answered addition is lost",
    "no answered element is lost",
    "a register keeps texts that no writer has seen",
    "every delta is merged",  # members keep a dropped delta for ever
    "a change of members ends",  # the removal of a member waits until its deltas are merged
    "every wait ends",  # the operator waits for that removal
)


@dataclass(frozen=True, slots=True)
class KnownDefect:
    name: str
    description: str
    rules: tuple[str, ...]
    """Rules that the defect breaks."""

    is_reached: Callable[[RunResult], bool]
    """Tells whether a run has reached the situation in which the defect shows."""

    is_likely: Callable[[Profile, Sequence[Fault]], bool]
    """Tells whether a drawn run may find the defect. It only saves a search the time for the other seeds."""

    def explains(self, result: RunResult) -> bool:
        return result.rule in self.rules and self.is_reached(result)


def _has(faults: Sequence[Fault], kind: type[Fault]) -> bool:
    return any(isinstance(fault, kind) for fault in faults)


def _drops_delta(result: RunResult, situation: str) -> bool:
    """Return whether the run has reached `situation`. If a wait does not end, it must be the operator's wait alone."""
    is_about_merging = result.rule != "every wait ends" or re.search(r"\{\d+: 'operator'\}", str(result.failure))
    return situation in result.reached and bool(is_about_merging)


KNOWN_DEFECTS = (
    KnownDefect(
        "skipped_delta",
        "if a later delta of an ended process is merged first, the earlier delta is dropped",
        LOST_MERGED_WRITES,
        lambda result: _drops_delta(result, "delta skipped"),
        lambda profile, faults: (
            "elements" in profile.workloads
            and _has(faults, CrashAfterHeal)
            and value_of(profile.limits, "backends.crdt.exchange.MAX_PART_CHANGES") < 5
        ),
    ),
    KnownDefect(
        "forgotten_writer",
        "when the state forgets a writer, the merged writes of all older processes are acknowledged and dropped",
        LOST_MERGED_WRITES,
        lambda result: _drops_delta(result, "writer forgotten"),
        lambda profile, faults: (
            "elements" in profile.workloads and value_of(profile.limits, "tree.merging.MAX_WRITERS") < 10
        ),
    ),
)


def defect_behind(result: RunResult) -> KnownDefect | None:
    """Return the known defect that explains the failure of a run; None if the run has passed or failed otherwise."""
    return next((defect for defect in KNOWN_DEFECTS if defect.explains(result)), None)
