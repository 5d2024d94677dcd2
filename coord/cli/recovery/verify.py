"""`coord verify`: check backups and data directories."""

from contextlib import closing
from pathlib import Path

import click

from coord.backup.errors import DATA_ERRORS
from coord.backup.verification import verify as verify_directory
from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.common.lines import print_lines
from coord.cli.common.progress import progress_bar
from coord.cli.recovery.options import directories_argument
from coord.server.storage.files import StoppedFiles


@click.command()
@directories_argument
def verify(*, directories: tuple[Path, ...]) -> None:
    """Read backups, and the data directories of stopped servers, and report the first damaged place of each.

    All checksums and the hash chain of the log are checked, so a single changed byte is found. Nothing is changed.

    Exits with 1 if a directory is damaged or in use.
    """
    are_all_intact = True
    for directory in directories:
        with closing(StoppedFiles(str(directory))) as files, progress_bar("checking"):
            try:
                found = verify_directory(files)
            except DATA_ERRORS as error:
                are_all_intact = False
                print_lines([f"{directory}: {error}"])
            else:
                print_lines([f"{directory}: intact, {found}"])
    if not are_all_intact:
        raise Failure("not all directories are intact", ExitCode.NO)
