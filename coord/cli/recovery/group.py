"""`coord recovery`: the commands that change or replace the data directories of stopped servers."""

import click

from coord.cli.recovery.rebuild import rebuild
from coord.cli.recovery.repair import repair
from coord.cli.recovery.skip import skip


@click.group(commands=[rebuild, repair, skip])
def recovery() -> None:
    """Get stopped servers running again after a rare failure.

    A cluster that has a majority needs none of these commands, because it repairs its members by itself. Each command
    reports what may be lost, and asks for confirmation. To return to a backup, use `coord restore`.
    """
