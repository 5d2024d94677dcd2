"""A table that scrolls to its selected row, and leaves out columns on narrow screens.

rich's `Table` lays out the cells. It gets only the visible rows, so a list with thousands of rows is drawn as quickly
as a short list.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from rich.console import Console, ConsoleOptions, JustifyMethod, RenderableType, RenderResult
from rich.table import Table

from coord.cli.tui.widgets.names import NameCell
from coord.cli.tui.widgets.styles import HEADING, SELECTED, SELECTED_MARK
from coord.cli.tui.widgets.text import make_line

T = TypeVar("T")

# Widths of the screen, in cells.
NARROW: Final = 60
USUAL: Final = 80
MEDIUM: Final = 110
WIDE: Final = 160

MARKS_WIDTH: Final = 2  # cells for the selection mark and the row's mark


@dataclass(frozen=True, slots=True)
class Column(Generic[T]):
    """One column of a table whose rows are of type `T`."""

    heading: str

    cell: Callable[[T], RenderableType]
    """Returns the contents of a row's cell. A string is shown literally, on one line."""

    width: int | None = None
    """Width in cells. With None, the column fits its cells, and shrinks if the screen is too narrow for all columns.
    For the last column this is a minimum, because that column gets all spare width."""

    min_screen_width: int = 0
    """Narrower screens leave the column out."""

    justify: JustifyMethod = "left"

    is_name: bool = False
    """Whether the cells are names or paths, which are cut in the middle."""

    style: str = ""
    """Style of the cells in rows that have no style of their own."""


@dataclass(frozen=True, slots=True)
class ScrollingTable(Generic[T]):
    """Shows as many rows around the selected row as its height allows; all rows if it has no height."""

    columns: Sequence[Column[T]]
    rows: Sequence[T]

    selected: int | None = None
    """Position of the selected row, which is drawn as a bar."""

    row_style: Callable[[T], str] = lambda row: ""

    row_mark: Callable[[T], str] = lambda row: ""
    """One character before the row, so that the row's style is not the only sign of trouble."""

    has_headings: bool = True

    def find_visible(self, height: int | None) -> range:
        """Return the positions of the rows that fit into `height` lines."""
        if height is None:
            return range(len(self.rows))
        row_lines = height - 1 if self.has_headings else height
        return find_window(len(self.rows), row_lines, self.selected)

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        columns = [column for column in self.columns if options.max_width >= column.min_screen_width]
        table = Table(
            box=None,
            expand=True,
            padding=(0, _choose_gap(options.max_width), 0, 0),
            pad_edge=False,
            show_header=self.has_headings,
            header_style=HEADING,
        )
        table.add_column(width=MARKS_WIDTH)
        for column in columns:
            ratio = 1 if column is columns[-1] else None
            table.add_column(make_line(column.heading), width=column.width, justify=column.justify, ratio=ratio)

        # Compute whole columns first, because a name is shortened so that it differs from the others in its column.
        positions = self.find_visible(options.height)
        contents = [[column.cell(self.rows[position]) for position in positions] for column in columns]
        for line, position in enumerate(positions):
            row = self.rows[position]
            style = self.row_style(row)
            marks = " " + self.row_mark(row)
            if position == self.selected:
                style = f"{style} {SELECTED}"
                marks = SELECTED_MARK + self.row_mark(row)
            cells = [
                _render_cell(column, column_contents, line, style="" if style else column.style)
                for column, column_contents in zip(columns, contents, strict=True)
            ]
            table.add_row(make_line(marks), *cells, style=style)
        yield table


def find_window(row_count: int, height: int, selected: int | None) -> range:
    """Return the positions of at most `height` rows. The selection is centred, except near either end.

    >>> find_window(100, 3, 50), find_window(100, 3, 99), find_window(2, 3, None)
    (range(49, 52), range(97, 100), range(0, 2))
    """
    visible_count = min(max(height, 0), row_count)
    first = (selected or 0) - visible_count // 2
    first = min(max(first, 0), row_count - visible_count)
    return range(first, first + visible_count)


def measure_spare_width(columns: Sequence[Column[T]], width: int) -> int:
    """Return the cells that a table of this width has for its columns without a fixed width."""
    widths = [column.width or 0 for column in columns if width >= column.min_screen_width]
    return width - MARKS_WIDTH - sum(widths) - _choose_gap(width) * len(widths)


def _choose_gap(width: int) -> int:
    return 2 if width > USUAL else 1


def _render_cell(column: Column[T], column_contents: Sequence[RenderableType], line: int, style: str) -> RenderableType:
    content = column_contents[line]
    if not isinstance(content, str):
        return content
    if column.is_name:
        return NameCell(content, frozenset(map(str, column_contents)), style)
    return make_line(content, style=style)
