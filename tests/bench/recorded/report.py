"""The result of a comparison: its data file, and its table."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import msgspec

FLOOR = "at the floor"


@dataclass(frozen=True, slots=True)
class Figure:
    """A quantity that is measured for each candidate."""

    title: str
    unit: str = ""
    """Unit of a cost, of which less is better. Empty for a rate, of which more is better."""

    @property
    def is_rate(self) -> bool:
        return not self.unit

    def shown(self, value: float) -> str:
        """Return the value with its unit.

        >>> Figure("writes/s").shown(12345.6), Figure("latency", "ms").shown(0.512)
        ('12,346', '0.51 ms')
        """
        number = f"{value:,.0f}" if value >= 10 or value == 0 else f"{value:.2f}"
        return f"{number} {self.unit}".rstrip()


@dataclass(frozen=True, slots=True)
class Row:
    figure: Figure
    medians: dict[str, float]
    """Median of the rounds for each candidate that was measured."""
    ratio: float | None
    """Median of the rounds' ratios of the first candidate to the second; None unless both were measured."""
    floor: float | None = None
    """Value that the network and the disk allow at best; None for a figure that they do not limit."""

    @property
    def values(self) -> dict[str, float]:
        """The medians, and the floor as a further candidate with the name FLOOR."""
        return self.medians if self.floor is None else self.medians | {FLOOR: self.floor}


@dataclass(frozen=True, slots=True)
class Report:
    command: str
    conditions: list[str]
    """Sentences about the method, the machine and the date."""
    names: list[str]
    """The candidates. The first is ours, and is compared with the second if there is one."""
    rows: list[Row]
    is_comparison: bool = True
    """False if the names are scenarios, whose ratio would mean nothing."""


def read(file: Path) -> Report:
    return msgspec.json.decode(file.read_bytes(), type=Report)


def write(file: Path, report: Report) -> None:
    """Replace the file. Each row gets a line of its own, so that a diff shows what has changed."""
    file.write_bytes(msgspec.json.encode(report).replace(b'{"figure"', b'\n{"figure"') + b"\n")


def markdown(report: Report) -> Iterator[str]:
    """Yield the lines of the table, and of the conditions below it."""
    has_floor = any(row.floor is not None for row in report.rows)
    columns = [*report.names, *([FLOOR] if has_floor else [])]
    has_ratio = report.is_comparison and len(report.names) > 1
    titles = [*columns, *([f"ratio to {report.names[1]}"] if has_ratio else [])]
    yield f"| measurement | {' | '.join(titles)} |"
    yield "|---|" + "--:|" * len(titles)
    for row in report.rows:
        figure = row.figure
        values = [figure.shown(row.values[name]) if name in row.values else "–" for name in columns]
        if has_ratio:
            values.append("–" if row.ratio is None else f"{row.ratio:.2f}")
        yield f"| {' | '.join([figure.title, *values])} |"
    yield ""
    yield f"Printed by `{report.command}`."
    yield from report.conditions
