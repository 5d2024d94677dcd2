"""Tables for terminal output, with the same style in all commands."""

from typing import Any, Final

import click
from rich import box
from rich.console import Console, RenderableType
from rich.table import Table
from rich.text import Text

from coord_protocol.printable import printable

WIDTH: Final = 120  # columns; on a narrower terminal lines wrap, because truncated values could not be copied

MAX_LAID_OUT_ROWS: Final = 500  # rich takes a millisecond for each row, and clients can create 400,000 sessions


class PlainTable(Table):
    """Shows cells as plain text. rich's `Table` would interpret markup such as `[link=…]` in a name."""

    def add_row(self, *cells: RenderableType | None, **options: Any) -> None:
        shown = (Text(printable(cell)) if isinstance(cell, str) else cell for cell in cells)
        super().add_row(*shown, **options)


def plain_table(*headings: str, numbers: int = 0) -> PlainTable:
    """Create a table. The first `numbers` columns are aligned to the right."""
    shown = PlainTable(box=box.SIMPLE_HEAD, padding=(0, 1, 0, 0))
    for position, heading in enumerate(headings):
        shown.add_column(heading, justify="right" if position < numbers else "left")
    return shown


def print_table(table: Table) -> None:
    """Print a table on stdout. A long table is printed as lines whose cells are separated by tabs."""
    if table.row_count > MAX_LAID_OUT_ROWS:
        rows = zip(*([column.header, *column.cells] for column in table.columns), strict=True)
        click.echo("\n".join("\t".join(map(str, row)) for row in rows))
        return
    console = Console(highlight=False)
    console.width = max(console.width, WIDTH)
    console.print(table)
