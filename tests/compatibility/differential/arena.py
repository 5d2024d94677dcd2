"""Run sequences on a running ZooKeeper and a running coord, each below its own root znode."""

import secrets
from collections.abc import Sequence
from itertools import count

from tests.compatibility.differential.compare import Comparison, compare
from tests.compatibility.differential.draw import draw
from tests.compatibility.differential.play import play
from tests.compatibility.differential.shrink import shrink
from tests.compatibility.differential.steps import Step, line_of


class Arena:
    def __init__(self, zookeeper: str, coord: str) -> None:
        """`zookeeper`, `coord`: addresses of the servers."""
        self._zookeeper = zookeeper
        self._coord = coord
        self._numbers = count(1)
        self._name = secrets.token_hex(3)

    def contest(self, steps: Sequence[Step]) -> Comparison:
        root = f"/d{self._name}-{next(self._numbers)}"
        return compare(steps, play(self._zookeeper, root, steps), play(self._coord, root, steps))

    def report(self, seed: int, length: int) -> tuple[str, Comparison]:
        """Run a seed. The text is empty if all its differences are known; otherwise it describes the reduced
        sequence."""
        steps = draw(seed, length)
        comparison = self.contest(steps)
        if comparison.difference is None:
            return "", comparison
        small = shrink(steps, self._differs)
        difference = self.contest(small).difference
        if difference is None:
            return f"seed {seed} differs now and then: {comparison.difference.description(steps)}\n", comparison
        description = difference.description(small)
        lines = "\n".join(map(line_of, small))
        return f"seed {seed}: {len(small)} of {len(steps)} steps are enough\n{description}\n\n{lines}\n", comparison

    def _differs(self, steps: Sequence[Step]) -> int | None:
        difference = self.contest(steps).difference
        return None if difference is None else difference.step
