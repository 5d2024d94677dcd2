"""Output of lines that contain text from other clients, such as znode names."""

import sys
from collections.abc import Iterable

import click

from coord_protocol.printable import printable


def print_lines(lines: Iterable[str]) -> None:
    """Print the lines on stdout. On a terminal, control characters are escaped; a pipe or file gets them unchanged."""
    shown = map(printable, lines) if sys.stdout.isatty() else lines
    click.echo("".join(f"{line}\n" for line in shown), nl=False)
