"""Read the durations of a server's turns from the files of `tests.bench.trace.server turn-times`."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from math import ceil
from pathlib import Path
from typing import Self

from tests.bench.trace.marks import Count, Phase, Span, read_marks


@dataclass(frozen=True, slots=True)
class Turns:
    """Durations of turns in ms, sorted in ascending order."""

    wall: Sequence[float]
    cpu: Sequence[float]
    """Processor time of the event loop's thread during each turn: the duration without interference. The rest of `wall`
    is due to other processes, other threads of the server, and the disk."""

    @classmethod
    def read(cls, files: Iterable[Path], spans: Sequence[Span]) -> Self:
        """Read the turns of all servers that began within one of `spans`."""
        wall, cpu = [], []
        for file in files:
            marks = (mark for mark in read_marks(file) if mark[0] != Count.TURN)
            for (phase, began, cpu_before), (_, ended, cpu_after) in pairwise(marks):
                if phase == Phase.HANDLE and any(span.begin <= began < span.end for span in spans):
                    wall.append((ended - began) / 1e6)
                    cpu.append((cpu_after - cpu_before) / 1e6)
        return cls(sorted(wall), sorted(cpu))


def quantile(ranked: Sequence[float], share: float) -> float:
    """The quantile of sorted values; `share` is between 0 and 1.

    >>> quantile([1.0, 2.0, 3.0, 4.0], 0.5), quantile([1.0, 2.0, 3.0, 4.0], 0.51), quantile([1.0, 2.0], 1.0)
    (2.0, 3.0, 2.0)
    """
    return ranked[max(ceil(share * len(ranked)), 1) - 1]
