"""Compare the records of one sequence and find the first difference."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from tests.compatibility.differential.known import Context, Known, difference_of
from tests.compatibility.differential.play import Account, Line
from tests.compatibility.differential.steps import Step, line_of

_NOTHING: Final = Line(-1, "nothing more")


@dataclass(frozen=True)
class Difference:
    """A difference for one client at one step."""

    client: int
    step: int
    zookeeper: str
    coord: str

    def description(self, steps: Sequence[Step]) -> str:
        """Describe the difference. The step may be one past the last, when the sessions are closed."""
        step = line_of(steps[self.step]) if self.step < len(steps) else "the end of the sequence"
        return (
            f"step {self.step}, client {self.client}: {step}\n  ZooKeeper: {self.zookeeper}\n  coord:     {self.coord}"
        )


@dataclass(frozen=True)
class Comparison:
    difference: Difference | None
    """The first unknown difference, or None."""
    known: frozenset[Known]
    """Known differences that occurred."""


def compare(steps: Sequence[Step], zookeeper: Account, coord: Account) -> Comparison:
    context = Context.of(steps)
    met: set[Known] = set()
    unknown = []
    for client in sorted(zookeeper.keys() | coord.keys()):
        difference = _compare_client(client, zookeeper.get(client, []), coord.get(client, []), context, met)
        if difference is not None:
            unknown.append(difference)
    return Comparison(min(unknown, key=lambda one: one.step, default=None), frozenset(met))


def _compare_client(
    client: int, theirs: Sequence[Line], ours: Sequence[Line], context: Context, met: set[Known]
) -> Difference | None:
    left = right = 0
    while left < len(theirs) or right < len(ours):
        their = theirs[left] if left < len(theirs) else _NOTHING
        our = ours[right] if right < len(ours) else _NOTHING
        if their.text == our.text:
            left, right = left + 1, right + 1
            continue
        known = difference_of(their.text, our.text, max(their.step, our.step), context)
        if known is None:
            step = min(line.step for line in (their, our) if line is not _NOTHING)
            return Difference(client, step, their.text, our.text)
        met.add(known)
        left, right = left + known.takes_theirs, right + known.takes_ours
    return None
