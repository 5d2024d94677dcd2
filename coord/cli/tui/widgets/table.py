"""A table that scrolls to its selected row, and leaves out columns on narrow screens.

Only the visible rows are laid out, so a list with thousands of rows is drawn as quickly as a short list. Each row is
one line. rich's `Table` also handles cells of several lines, and would need seconds for `--once` with 10,000 rows.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal

from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, RenderableType, RenderResult
from rich.measure import Measurement
from rich.segment import Segment
from rich.style import Style

from coord.cli.common.shortening import truncate
from coord.cli.tui.widgets.names import measure_name, shorten_names
from coord.cli.tui.widgets.styles import HEADING, SELECTED, SELECTED_MARK
from coord_protocol.printable import printable

# Widths of the screen, in cells.
NARROW: Final = 60
USUAL: Final = 80
MEDIUM: Final = 110
WIDE: Final = 160

MARKS_WIDTH: Final = 2  # cells for the selection mark and the row's mark


@dataclass(frozen=True, slots=True)
class Column[T]:
    """One column of a table whose rows are of type `T`."""

    heading: str

    cell: Callable[[T], RenderableType]
    """Returns the contents of a row's cell. A string is shown literally, on one line."""

    width: int | None = None
    """Width in cells. With None, the column fits its cells, and shrinks if the screen is too narrow for all columns.
    For the last column this is a minimum, because that column gets all spare width."""

    min_screen_width: int = 0
    """Narrower screens leave the column out."""

    justify: Literal["left", "right"] = "left"

    shorten: Callable[[str, int], str] = truncate
    """Returns a string as printable text of at most the given width."""

    is_name: bool = False
    """Whether the cells are names or paths, which are cut in the middle."""

    style: str = ""
    """Style of the cells in rows that have no style of their own."""


@dataclass(frozen=True, slots=True)
class ScrollingTable[T]:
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
        positions = self.find_visible(options.height)
        rows = [self.rows[position] for position in positions]
        selected = None if self.selected is None or self.selected not in positions else self.selected - positions.start
        row_styles = [self.row_style(row) for row in rows]
        marks = [(SELECTED_MARK if line == selected else " ") + self.row_mark(row) for line, row in enumerate(rows)]
        if selected is not None:
            row_styles[selected] += f" {SELECTED}"

        columns = [column for column in self.columns if options.max_width >= column.min_screen_width]
        cells = [_Cells(Column("", str, MARKS_WIDTH), marks)]
        cells += [_Cells(column, [column.cell(row) for row in rows]) for column in columns]
        gaps = [_choose_gap(options.max_width)] * len(columns) + [0]
        widths = _divide_width(
            options.max_width,
            [each.measure(console, options, self.has_headings) + gap for each, gap in zip(cells, gaps, strict=True)],
            [position for position, each in enumerate(cells) if each.column.width is None],
        )

        if self.has_headings:
            for each, width, gap in zip(cells, widths, gaps, strict=True):
                heading = truncate(each.column.heading, width - gap)
                yield Segment(each.pad(heading, width, gap), console.get_style(HEADING))
            yield Segment.line()
        rendered = [
            each.render(console, options, row_styles, width, gap)
            for each, width, gap in zip(cells, widths, gaps, strict=True)
        ]
        for line in zip(*rendered, strict=True):
            for segments in line:
                yield from segments
            yield Segment.line()


@dataclass(frozen=True, slots=True)
class _Cells:
    """The visible cells of one column."""

    column: Column[Any]
    contents: Sequence[RenderableType]

    def measure(self, console: Console, options: ConsoleOptions, has_heading: bool) -> int:
        """Return the width that the column asks for."""
        if self.column.width is not None:
            return self.column.width
        widths = [cell_len(self.column.heading) if has_heading else 0]
        for content in self.contents:
            if not isinstance(content, str):
                widths.append(Measurement.get(console, options, content).maximum)
            elif self.column.is_name:
                widths.append(measure_name(content))
            else:
                widths.append(cell_len(printable(content)))
        return min(max(widths), options.max_width)

    def render(
        self, console: Console, options: ConsoleOptions, row_styles: Sequence[str], width: int, gap: int
    ) -> Iterator[list[Segment]]:
        """Yield the segments of each cell. They fill `width`, which includes the `gap` to the next column."""
        room = max(width - gap, 0)
        names = frozenset(map(str, self.contents) if self.column.is_name else ())
        short_names = shorten_names(names, room)
        styles = {style: Style.parse(style or self.column.style) for style in set(row_styles)}
        cell_options = options.update(width=room, height=None, justify=self.column.justify)
        for content, row_style in zip(self.contents, row_styles, strict=True):
            if isinstance(content, str):
                text = short_names[content] if self.column.is_name else self.column.shorten(content, room)
                yield [Segment(self.pad(text, width, gap), styles[row_style])]
            else:
                style = Style.parse(row_style)
                lines = console.render_lines(content, cell_options, style=style)
                yield Segment.adjust_line_length(lines[0] if lines else [], width, style)

    def pad(self, text: str, width: int, gap: int) -> str:
        """Return a text that fits the column, with the blanks that align it and fill `width`."""
        blanks = width - cell_len(text)
        before = max(blanks - gap, 0) if self.column.justify == "right" else 0
        return " " * before + text + " " * (blanks - before)


def _divide_width(total: int, wanted: Sequence[int], flexible: Sequence[int]) -> list[int]:
    """Return a width for each column. The last column gets the spare width.

    If `total` is too small, the widest of the columns at the positions `flexible` shrink first, and then all columns.

    >>> _divide_width(20, [3, 8, 4], [1]), _divide_width(14, [3, 8, 5, 4], [1, 2]), _divide_width(5, [3, 8, 4], [1])
    ([3, 8, 9], [3, 4, 3, 4], [3, 0, 2])
    """
    widths = list(wanted)
    while sum(widths) > total:
        shrinking = [position for position in flexible if widths[position]] or range(len(widths))
        widths[max(reversed(shrinking), key=widths.__getitem__)] -= 1
    widths[-1] += total - sum(widths)
    return widths


def find_window(row_count: int, height: int, selected: int | None) -> range:
    """Return the positions of at most `height` rows. The selection is centred, except near either end.

    >>> find_window(100, 3, 50), find_window(100, 3, 99), find_window(2, 3, None)
    (range(49, 52), range(97, 100), range(0, 2))
    """
    visible_count = min(max(height, 0), row_count)
    first = (selected or 0) - visible_count // 2
    first = min(max(first, 0), row_count - visible_count)
    return range(first, first + visible_count)


def measure_spare_width[T](columns: Sequence[Column[T]], width: int) -> int:
    """Return the cells that a table of this width has for its columns without a fixed width."""
    widths = [column.width or 0 for column in columns if width >= column.min_screen_width]
    return width - MARKS_WIDTH - sum(widths) - _choose_gap(width) * len(widths)


def _choose_gap(width: int) -> int:
    return 2 if width > USUAL else 1
