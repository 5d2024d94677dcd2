"""Tables for terminal output, with the same style in all commands."""

import sys
from typing import Final

import click
from rich import box
from rich.console import Console, RenderableType
from rich.table import Table
from rich.text import Text

from coord_protocol.printable import printable

WIDTH: Final = 120  # columns; on a narrower terminal lines wrap, because truncated values could not be copied

MAX_LAID_OUT_ROWS: Final = 500  # rich needs 1 ms to lay out a row, and clients can create 400,000 sessions
MAX_LAID_OUT_CHARACTERS: Final = 400  # in one cell; all other rows would be padded to its width, which is slow


class PlainTable:
    """A table that shows its cells as plain text. rich's `Table` would interpret markup such as `[link=…]` in names."""

    def __init__(self, *headings: str, numbers: int = 0) -> None:
        """Create a table without rows. The first `numbers` columns are aligned to the right."""
        self._table = Table(box=box.SIMPLE_HEAD, padding=(0, 1, 0, 0))
        for position, heading in enumerate(headings):
            self._table.add_column(heading, justify="right" if position < numbers else "left")

    def __rich__(self) -> Table:
        return self._table

    def add_number_columns(self, *headings: str) -> None:
        """Append columns that are aligned to the right."""
        for heading in headings:
            self._table.add_column(heading, justify="right")

    def add_row(self, *cells: RenderableType) -> None:
        plain_cells = [Text(printable(cell)) if isinstance(cell, str) else cell for cell in cells]
        self._table.add_row(*plain_cells)

    def print(self) -> None:
        """Print the table on stdout. A long or wide table is printed as lines whose cells are separated by tabs."""
        cell_lengths = (len(str(cell)) for column in self._table.columns for cell in column.cells)
        if self._table.row_count > MAX_LAID_OUT_ROWS or max(cell_lengths, default=0) > MAX_LAID_OUT_CHARACTERS:
            self._print_tab_separated()
        else:
            print_table(self._table)

    def _print_tab_separated(self) -> None:
        columns = [[column.header, *column.cells] for column in self._table.columns]
        lines = ["\t".join(map(str, row)) for row in zip(*columns, strict=True)]
        click.echo("\n".join(lines))


def print_table(table: Table) -> None:
    """Print a table on stdout without cutting any value. In a pipe or a file, each row is one line."""
    console = Console(highlight=False)
    console.width = max(console.width, WIDTH) if sys.stdout.isatty() else sys.maxsize
    for column in table.columns:
        column.overflow = "fold"
    console.print(table)
