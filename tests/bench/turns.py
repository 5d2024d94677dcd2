"""Servers that record the durations of their turns with `tests.bench.trace.server turn-times`."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Self

from tests.bench.ensembles import Layout
from tests.bench.kinds import Coord
from tests.bench.trace.cluster import PROGRAM
from tests.bench.trace.marks import Count, Phase, Span, read_marks


class TurnCoord(Coord):
    """A coord server that records its turns in its `turns_file`."""

    def command(self, layout: Layout, number: int) -> list[str]:
        flags = super().command(layout, number)[len(self.program) :]
        return [*PROGRAM, "turn-times", str(turns_file(layout, number)), *flags]


def turns_file(layout: Layout, number: int) -> Path:
    return layout.of(number) / "turns"


@dataclass(frozen=True, slots=True)
class Turns:
    """Durations of turns in ms, sorted in ascending order."""

    wall: Sequence[float]
    cpu: Sequence[float]
    """CPU time of the event loop's thread during each turn: the duration without interference. The rest of `wall`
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
