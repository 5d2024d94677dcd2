"""Column layout. On a narrow terminal, the less important columns are left out."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import tzinfo
from math import ceil
from typing import Generic, TypeVar

from rich.cells import cell_len

from coord.admin.history.pages import CLOCK_TOLERANCE
from coord.cli.common.formatting import count
from coord.cli.common.shortening import shortened
from coord.cli.tui.frame import DOT, RULE, Line, Piece, fitted, shortened_apart
from coord.cli.tui.model import HIDDEN
from coord.cli.tui.styles import HEADING, LABEL, TITLE, TROUBLE
from coord_protocol.printable import printable, printable_time

T = TypeVar("T")

GAP = "  "
HEADINGS = 2  # lines above the first row of the list and of the details
NARROW = 60  # cells; screens up to this width leave out parts of the title and the footer
MEDIUM = 100  # cells from which two full names and a status leave room for more
WIDE = 160  # cells from which the names of further contenders fit too
STEP = 8  # cells; free width widens a column in such steps, so that it rarely moves when its cells change


@dataclass(frozen=True, slots=True)
class Column(Generic[T]):
    """One column of a list whose rows are of type `T`."""

    heading: str
    cell: Callable[[T], str]

    least: int
    """Minimum width in cells."""

    share: int = 0
    """Weight for distributing spare width, up to the width of the longest cell; 0 if the column never grows."""

    rank: int = 0
    """Priority for removal. If there is too little room, the column with the highest rank is removed first. A column
    with rank 0 is never removed."""

    to_right: bool = False
    is_name: bool = False
    """Whether the cells are names or paths, which must stay different when they are shortened."""

    style: str = ""
    """Style of the cells in rows that have no style."""


def table(columns: Sequence[Column[T]], rows: Sequence[T], width: int, style: Callable[[T], str]) -> list[Line]:
    """Return the line of headings, and a line for each row. `style` returns the style of a row, or ""."""
    kept = list(columns)
    while _needed(kept) > width and (least_wanted := max(kept, key=lambda column: column.rank)).rank:
        kept.remove(least_wanted)
    cells = [[printable(column.cell(each)) for each in rows] for column in kept]
    styles = [HEADING, *map(style, rows)]
    lines: list[list[Piece]] = [[] for _ in styles]
    for column, texts, size in zip(kept, cells, _widths(kept, cells, width), strict=True):
        short = shortened_apart(texts, size) if column.is_name else {}
        gap = "" if column is kept[-1] else GAP
        for line, text, own in zip(lines, [column.heading, *texts], styles, strict=True):
            line.append((fitted(short.get(text, text), size, to_right=column.to_right) + gap, own or column.style))
    return list(lines)


def _widths(columns: Sequence[Column[T]], cells: Sequence[Sequence[str]], width: int) -> list[int]:
    """Return the width of each column. Columns grow until their cells fit, and then to a multiple of `STEP`."""
    widths, room = [column.least for column in columns], width - _needed(columns)
    longest = [max(map(cell_len, texts), default=0) for texts in cells]
    for limits in longest, [ceil(each / STEP) * STEP for each in longest]:
        while room > 0 and (growing := [n for n, each in enumerate(columns) if each.share and widths[n] < limits[n]]):
            for n in growing:
                more = min(columns[n].share, limits[n] - widths[n], room)
                widths[n] += more
                room -= more
    return widths


def _needed(columns: Sequence[Column[T]]) -> int:
    return sum(column.least for column in columns) + len(GAP) * (len(columns) - 1)


def visible(rows: int, selected: int, room: int | None) -> range:
    """Return the positions of the rows around the selected one that fit below the headings; all if `room` is None.

    >>> visible(100, 50, 5), visible(100, 99, 5)
    (range(49, 52), range(97, 100))
    """
    fitting = rows if room is None else min(max(room - HEADINGS, 0), rows)
    first = min(max(selected - fitting // 2, 0), rows - fitting)
    return range(first, first + fitting)


def ruled(title: str, style: str, text: str, width: int) -> Line:
    """Return a line with a title, a text, and a rule up to the end of the line."""
    text = shortened(text, width - cell_len(title) - 2)
    return [(title, style), (text, ""), (" ", ""), (RULE * width, LABEL)]


def list_title(title: str, problem: str, matching: int, total: int, order: str, wanted: str, width: int) -> Line:
    """Return the title of a list. `problem` says why rows are missing, and `wanted` is the filter."""
    number = count(matching) if matching == total else f"{count(matching)} of {count(total)}"
    facts = [number, order, f'filter "{wanted}"' if wanted else ""]
    if problem:
        title += f" (incomplete: {problem})"
    return ruled(
        title, TITLE if problem in ("", HIDDEN) else TROUBLE, " " + f" {DOT} ".join(filter(None, facts)), width
    )


def clock(ms: int, now_ms: int, zone: tzinfo | None) -> str:
    """Format a time so that `--at` reads the same moment, in any zone. The zone None is the local zone.

    The date is left out for a time of today that is not after `now_ms`.

    >>> from datetime import UTC, timedelta, timezone
    >>> clock(90_000_250, 100_000_000, timezone(timedelta(hours=2))), clock(80_000_000, 100_000_000, UTC)
    ('03:00:00.250+02', '1970-01-01T22:13:20.000Z')
    """
    time, now = (printable_time(each).astimezone(zone) for each in (ms, now_ms))
    text = time.isoformat(timespec="milliseconds").replace("+00:00", "Z").removesuffix(":00")
    is_today = time.date() == now.date() and ms <= now_ms + CLOCK_TOLERANCE.total_seconds() * 1000
    return text.partition("T")[2] if is_today else text
