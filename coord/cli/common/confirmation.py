"""The --yes option, which skips the confirmation prompt of a destructive command."""

import sys

import click

yes_option = click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation; required without a terminal.")


def require_terminal_or_yes(yes: bool) -> None:
    """Raise `click.UsageError` if the command will ask for confirmation, but has no terminal at which to ask."""
    if not yes and not sys.stdin.isatty():
        raise click.UsageError("--yes is required without a terminal")
