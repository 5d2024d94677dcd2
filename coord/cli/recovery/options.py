"""Parameters that several commands for data directories share."""

from pathlib import Path

import click

directories_argument = click.argument(
    "directories", metavar="DIRECTORY…", nargs=-1, required=True,
    type=click.Path(exists=True, file_okay=False, path_type=Path),
)  # fmt: skip
