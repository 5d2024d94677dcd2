"""The option with which a destructive command does not ask for confirmation."""

import sys

import click

yes_option = click.option("-y", "--yes", is_flag=True, help="Do not ask; required without a terminal.")


def require_terminal_or_yes(yes: bool) -> None:
    """Raise `click.UsageError` if the command will ask for confirmation, but has no terminal at which to ask."""
    if not yes and not sys.stdin.isatty():
        raise click.UsageError("--yes is required without a terminal")
