"""Parameters that several commands for data directories share."""

import sys
from pathlib import Path

import click

directories_argument = click.argument(
    "directories", metavar="DIRECTORY…", nargs=-1, required=True,
    type=click.Path(exists=True, file_okay=False, path_type=Path),
)  # fmt: skip
yes_option = click.option("-y", "--yes", is_flag=True, help="Do not ask; required without a terminal.")


def require_terminal_or_yes(yes: bool) -> None:
    """Raise `click.UsageError` if the command will ask for confirmation, but has no terminal at which to ask."""
    if not yes and not sys.stdin.isatty():
        raise click.UsageError("--yes is required without a terminal")
