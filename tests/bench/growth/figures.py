"""The figures of all points: their file, their tables, and the check that none grows faster than linearly."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import combinations
from math import log
from pathlib import Path
from statistics import median
from typing import Final

import msgspec

AXES: Final = {
    "clients": (1000, 10_000, 30_000),
    "watches": (10**5, 10**6),
    "znodes": (10**5, 10**6),
    "members": (3, 5, 7),
}

TOLERANCE: Final = 2.0
"""Factor by which a cost may exceed linear growth, for noise and processor caches. Quadratic growth exceeds it on each
axis."""

Round = dict[str, float]
"""Values by `Figure.key`."""

Results = dict[str, dict[int, list[Round]]]
"""Rounds by axis and size."""

Series = dict[int, float]
"""Medians of one figure by size, in ascending order of size."""


@dataclass(frozen=True, slots=True)
class Figure:
    key: str
    title: str
    noise: float = 0.0
    """Cost below which differences are random. The check counts a lower cost as this one."""
    cost: Callable[[int, float], float] = lambda size, value: value
    """Function that returns the quantity that may grow linearly."""

    def series(self, points: dict[int, list[Round]]) -> Series:
        values = {size: [one[self.key] for one in points[size] if self.key in one] for size in sorted(points)}
        return {size: median(some) for size, some in values.items() if some}

    def exponent(self, series: Series) -> float | None:
        """Return k in cost ~ sizeᵏ, between the two largest sizes; None without two positive costs."""
        if len(series) < 2 or min(series.values()) <= 0:
            return None
        *_, small, large = series.items()
        return log(self.cost(*large) / self.cost(*small), large[0] / small[0])


FIGURES: Final = (
    Figure("writes", "writes/s", cost=lambda size, rate: 1 / rate),
    Figure("reads", "reads/s", cost=lambda size, rate: 1 / rate),
    Figure("writes p99", "p99 of a write, ms"),
    Figure("reads p99", "p99 of a read, ms"),
    Figure("memory", "memory of a server, MB"),
    Figure("each", "memory for each, bytes", noise=1e6, cost=lambda size, each: size * each),
    Figure("election", "election, ms", noise=100),  # pre-votes are repeated after 50 to 100 ms
    Figure("reconnect", "all clients back, s", noise=0.1),
    Figure("restart", "restart, s"),
    Figure("snapshot", "gap at a snapshot, ms", noise=50),  # the leader waits for a core in each step of its copy
    Figure("expiry", "CPU for expiry of all, s", noise=0.1),
    Figure("turn", "longest turn, ms", noise=20),
)


SUMMARY: Final = ("writes", "writes p99", "memory", "each", "election", "restart", "snapshot")
"""Keys of the figures that the documentation shows."""


@dataclass(frozen=True, slots=True)
class Growth:
    """The content of a data file."""

    command: str
    conditions: list[str]
    """Sentences about the method, the machine and the date."""
    results: Results


def read(file: Path) -> Growth:
    return msgspec.json.decode(file.read_bytes(), type=Growth)


def write(file: Path, growth: Growth) -> None:
    """Replace the file. Each round gets a line of its own, so that a diff shows what has changed."""
    file.write_bytes(msgspec.json.encode(growth).replace(b"},", b"},\n").replace(b"],", b"],\n") + b"\n")


def superlinear(results: Results) -> Iterator[str]:
    """Describe each pair of points between which a cost grows clearly faster than the size."""
    for axis, points in results.items():
        for figure in FIGURES:
            for (small, low), (large, high) in combinations(figure.series(points).items(), 2):
                if figure.cost(large, high) > max(figure.cost(small, low), figure.noise) * large / small * TOLERANCE:
                    yield f"{figure.title}: {shown(low)} with {small:,} {axis}, {shown(high)} with {large:,}"


def tables(results: Results) -> Iterator[str]:
    """Yield a table in Markdown for each axis, with the exponents in bold."""
    for axis in AXES:
        if axis in results:
            yield "\n".join(_table(axis, results[axis]))


def _table(axis: str, points: dict[int, list[Round]]) -> Iterator[str]:
    sizes = sorted(points)
    yield f"| {axis} | {' | '.join(f'{size:,}' for size in sizes)} | exponent |"
    yield "|---|" + "--:|" * (len(sizes) + 1)
    for figure in FIGURES:
        if series := figure.series(points):
            values = " | ".join(shown(series[size]) if size in series else "–" for size in sizes)
            exponent = figure.exponent(series)
            yield f"| {figure.title} | {values} | {'–' if exponent is None else f'**{exponent:z.2f}**'} |"


def summary(growth: Growth) -> Iterator[str]:
    """Yield the lines of one table with a row for each point, and of the conditions below it."""
    figures = [figure for figure in FIGURES if figure.key in SUMMARY]
    yield f"| size | {' | '.join(figure.title for figure in figures)} |"
    yield "|---|" + "--:|" * len(figures)
    for axis in AXES:
        points = growth.results[axis]
        columns = [figure.series(points) for figure in figures]
        for size in sorted(points):
            yield f"| {size:,} {axis} | {' | '.join(shown(each[size]) if size in each else '–' for each in columns)} |"
    yield ""
    yield f"Printed by `{growth.command}`."
    yield from growth.conditions


def shown(value: float) -> str:
    """Return the value with at least two significant digits.

    >>> shown(12345.6), shown(1.26), shown(0.126)
    ('12,346', '1.3', '0.13')
    """
    return f"{value:,.0f}" if value >= 10 else f"{value:.1f}" if value >= 1 else f"{value:.2f}"
