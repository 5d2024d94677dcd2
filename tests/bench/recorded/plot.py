"""Rows of a report as SVG: a group of bars for each row, narrow enough for a phone."""

from typing import Final

from coord.tour.plot import document, label
from tests.bench.recorded.report import Report

WIDTH: Final = 460
MARGIN: Final = 10
LEFT: Final = 120  # pixels left of the bars, for the names
LONGEST: Final = 260  # length of the longest bar of a group
LINE: Final = 18
OURS: Final = "#1d4ed8"
THEIRS: Final = "#94a3b8"


def plot(report: Report, *, rates: bool) -> str:
    """Return the picture of the report's rates, or of its costs. Each group has its own linear scale from 0."""
    y = LINE
    parts = [label(MARGIN, y, f"{'Longer' if rates else 'Shorter'} is better. One machine, loopback.", "#555")]
    for row in report.rows:
        if row.figure.is_rate != rates or not row.medians:
            continue
        y += LINE + MARGIN
        parts.append(f'<g font-weight="bold">{label(MARGIN, y, row.figure.title)}</g>')
        for name, value in row.medians.items():
            y += LINE
            length = LONGEST * value / max(row.medians.values())
            colour = OURS if name.startswith("coord") else THEIRS
            parts += [
                label(LEFT - 6, y, name, "#555", "end"),
                f'<rect x="{LEFT}" y="{y - 7}" width="{length:.1f}" height="14" fill="{colour}"/>',
                label(LEFT + length + 6, y, row.figure.shown(value)),
            ]
    return document(WIDTH, y + LINE, parts)
