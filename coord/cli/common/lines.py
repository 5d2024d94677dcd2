"""Output of lines that contain text from other clients, such as znode names."""

import sys
from collections.abc import Iterable

import click

from coord_protocol.printable import printable


def print_lines(lines: Iterable[str]) -> None:
    """Print each line as it is for programs, and as `printable` text on a terminal."""
    shown = map(printable, lines) if sys.stdout.isatty() else lines
    click.echo("".join(f"{line}\n" for line in shown), nl=False)
