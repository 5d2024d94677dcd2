"""Column layout. On a narrow terminal, the less important columns are left out."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import tzinfo
from typing import Generic, TypeVar

from rich.cells import cell_len

from coord.admin.history.pages import CLOCK_TOLERANCE
from coord.cli.common.formatting import count
from coord.cli.tui.frame import DOT, RULE, Line, fitted, shortened
from coord.cli.tui.styles import HEADING, LABEL, TITLE, TROUBLE
from coord_protocol.printable import printable_time

T = TypeVar("T")

GAP = "  "
HEADINGS = 2  # lines above the first row of the list and of the details
NARROW = 60  # cells; screens up to this width use abbreviations


@dataclass(frozen=True, slots=True)
class Column(Generic[T]):
    """One column of a list whose rows are of type `T`."""

    heading: str

    cell: Callable[[T, int], Line | str]
    """Function that returns a row's cell, given the row and the column's width. It returns either text, which is then
    cut or padded, or styled pieces of exactly that width."""

    least: int
    """Minimum width in cells."""

    share: int = 0
    """Weight for distributing spare width; 0 if the column never grows."""

    most: int = 1 << 16
    """Maximum width in cells."""

    rank: int = 0
    """Priority for removal. If there is too little room, the column with the highest rank is removed first. A column
    with rank 0 is never removed."""

    to_right: bool = False
    is_path: bool = False
    """Whether long texts are cut in the middle. This suits paths and names of workers, which differ at their ends."""


def widths_of(columns: Sequence[Column[T]], width: int) -> list[tuple[Column[T], int]]:
    """Return the columns that fit, in order, each with its width."""
    kept = list(columns)
    while len(kept) > 1 and _needed(kept) > width:
        least_wanted = max(kept, key=lambda column: column.rank)
        if not least_wanted.rank:
            break
        kept.remove(least_wanted)
    widths = {id(column): column.least for column in kept}
    room = width - _needed(kept)
    growing = [column for column in kept if column.share]
    while room > 0 and growing:
        total = sum(column.share for column in growing)
        gained = 0
        for column in growing:
            more = min(max(room * column.share // total, 1), column.most - widths[id(column)], room - gained)
            widths[id(column)] += more
            gained += more
        room -= gained
        growing = [column for column in growing if widths[id(column)] < column.most]
    return [(column, widths[id(column)]) for column in kept]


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


def heading(columns: Sequence[tuple[Column[T], int]]) -> Line:
    cells = [fitted(column.heading, width, to_right=column.to_right) for column, width in columns]
    return [(GAP.join(cells), HEADING)]


def row(columns: Sequence[tuple[Column[T], int]], item: T, style: str = "") -> Line:
    """Return the line for `item`, with the columns and widths from `widths_of`."""
    line: list[tuple[str, str]] = []
    for column, width in columns:
        if line:
            line.append((GAP, style))
        cell = column.cell(item, width)
        if isinstance(cell, str):
            line.append((fitted(cell, width, to_right=column.to_right, is_path=column.is_path), style))
        else:
            line += cell
    return line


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
    return ruled(title, TROUBLE if problem else TITLE, " " + f" {DOT} ".join(filter(None, facts)), width)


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
