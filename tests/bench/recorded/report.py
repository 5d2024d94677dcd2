"""The result of a comparison: its data file, and its table."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import msgspec


@dataclass(frozen=True, slots=True)
class Figure:
    """A quantity that is measured for each candidate."""

    title: str
    target: float
    """Ratio of the first candidate to the second candidate that should be reached."""
    unit: str = ""
    """Unit of a cost, of which less is better. Empty for a rate, of which more is better."""

    @property
    def is_rate(self) -> bool:
        return not self.unit

    def shown(self, value: float) -> str:
        """Return the value with its unit.

        >>> Figure("writes/s", 1).shown(12345.6), Figure("latency", 1, "ms").shown(0.512)
        ('12,346', '0.51 ms')
        """
        number = f"{value:,.0f}" if value >= 10 else f"{value:.2f}"
        return f"{number} {self.unit}".rstrip()


@dataclass(frozen=True, slots=True)
class Row:
    figure: Figure
    medians: dict[str, float]
    """Median of the rounds for each candidate that was measured."""
    ratio: float | None
    """Median of the rounds' ratios of the first candidate to the second; None unless both were measured."""


@dataclass(frozen=True, slots=True)
class Report:
    command: str
    conditions: list[str]
    """Sentences about the method, the machine and the date."""
    names: list[str]
    """The candidates. The first is ours, and is compared with the second."""
    rows: list[Row]


def read(file: Path) -> Report:
    return msgspec.json.decode(file.read_bytes(), type=Report)


def write(file: Path, report: Report) -> None:
    """Replace the file. Each row gets a line of its own, so that a diff shows what has changed."""
    file.write_bytes(msgspec.json.encode(report).replace(b'{"figure"', b'\n{"figure"') + b"\n")


def markdown(report: Report) -> Iterator[str]:
    """Yield the lines of the table, and of the conditions below it."""
    yield f"| what | {' | '.join(report.names)} | ratio to {report.names[1]} | target |"
    yield "|---|" + "--:|" * (2 + len(report.names))
    for row in report.rows:
        figure = row.figure
        values = [figure.shown(row.medians[name]) if name in row.medians else "–" for name in report.names]
        target = f"{'≥' if figure.is_rate else '≤'} {figure.target:g}"
        yield f"| {' | '.join([figure.title, *values, _ratio(row), target])} |"
    yield ""
    yield f"Printed by `{report.command}`."
    yield from report.conditions


def _ratio(row: Row) -> str:
    if row.ratio is None:
        return "–"
    is_met = row.ratio >= row.figure.target if row.figure.is_rate else row.ratio <= row.figure.target
    return f"**{row.ratio:.2f}**" if is_met else f"{row.ratio:.2f} (missed)"
