"""Input of lines from scripts, and output of lines that contain text from other clients, such as znode names."""

import sys
from collections.abc import Iterable
from typing import IO, Final

import click

from coord.cli.common.exit_codes import ExitCode, Failure
from coord_protocol.printable import printable

MAX_LINE_BYTES: Final = 1024 * 1024
"""Maximum length of a line of input. A server accepts no longer request by default."""


def read_line[Line: (str, bytes)](file: IO[Line]) -> Line:
    """Return the next line with its newline; empty at the end of the file. Raises `Failure` if it is too long."""
    line = file.readline(MAX_LINE_BYTES + 1)
    if len(line) > MAX_LINE_BYTES:
        name = getattr(file, "name", "stdin")
        raise Failure(f"{name}: a line is longer than the limit of {MAX_LINE_BYTES:,} bytes", ExitCode.USAGE)
    return line


def print_lines(lines: Iterable[str]) -> None:
    """Print the lines on stdout. On a terminal, control characters are escaped; a pipe or file gets them unchanged."""
    print_rows([line] for line in lines)


def print_rows(rows: Iterable[Iterable[str]]) -> None:
    """Like `print_lines`, for lines whose fields are separated by tabs."""
    show = printable if sys.stdout.isatty() else str
    click.echo("".join("\t".join(map(show, row)) + "\n" for row in rows), nl=False)
