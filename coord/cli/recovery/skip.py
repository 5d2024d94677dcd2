"""`coord admin skip`: restart members without a log entry that they cannot apply."""

from contextlib import ExitStack
from pathlib import Path

import click

from coord.backup.bootstrap import load
from coord.backup.errors import DATA_ERRORS
from coord.backup.survivors import Survivor
from coord.cli.common.confirmation import require_terminal_or_yes, yes_option
from coord.cli.common.exit_codes import ExitCode, Failure, errors_as_exit_codes
from coord.cli.common.lines import print_lines
from coord.core.state.log.commands import CannotApply, UnreadableLog, describe
from coord.server.storage.files import RealFiles, StoppedFiles
from coord.server.storage.identity import read_identity
from coord.server.storage.recovery import LogRecovery
from coord.server.storage.skipped import SKIPPED_NAME, find_command, read_skipped, write_skipped
from coord.server.storage.trial import TrialFiles


@click.command()
@click.argument("index", type=click.IntRange(min=1))
@click.argument(
    "directories", metavar="DIRECTORY…", nargs=-1, required=True,
    type=click.Path(exists=True, file_okay=False, path_type=Path),
)  # fmt: skip
@yes_option
def skip(*, index: int, directories: tuple[Path, ...], yes: bool) -> None:
    """Let stopped members restart without applying the log entry at INDEX.

    Use this when every member of a cluster exits with "cannot apply entry INDEX". Run it with the same INDEX for each
    member's data directory, and then start all members. The skipped entry has no effect and was never acknowledged to
    its client, so no acknowledged write is lost. If only one member exits with this error, its machine or its data is
    at fault: replace that member with `coord member replace` instead.

    The command replays the log and refuses to skip an entry that can be applied, because that could undo an
    acknowledged write or a lock grant.

    Exits with 1, without changing any directory, if a directory is in use or damaged, or if its log has no failing
    command at INDEX.
    """
    require_terminal_or_yes(yes)
    with errors_as_exit_codes(*DATA_ERRORS, UnreadableLog), ExitStack() as stack:
        opened = [_open_and_check(directory, index, stack) for directory in directories]
        if not yes:
            click.confirm("Skip this entry on these members from now on?", abort=True, err=True)
        for files in opened:
            _record_skip(files, index)


def _open_and_check(directory: Path, index: int, stack: ExitStack) -> RealFiles:
    """Lock a directory until `stack` closes, check that its entry at `index` may be skipped, and print that entry."""
    files = RealFiles(str(directory))
    identity = read_identity(StoppedFiles(str(directory)))  # before `lock` creates a file
    if identity is None:
        raise Failure(f"{directory} is not a member's data directory", ExitCode.NO)
    files.lock()
    stack.callback(files.close)

    command = find_command(LogRecovery(files, identity.member).run().batches, index)
    if command is None:
        raise Failure(f"{directory}: its log has no command at index {index}", ExitCode.NO)
    if index not in read_skipped(files):
        _require_failure(directory, index)

    print_lines([f"{directory}: member {identity.member}, entry {index}: {describe(command)}"])
    return files


def _require_failure(directory: Path, index: int) -> None:
    """Raise `Failure` unless a replay of the locked directory's log stops at `index`."""
    try:
        load(Survivor(TrialFiles(str(directory))))  # a trial does not take the lock again
    except CannotApply as error:
        if error.index != index:
            raise Failure(f"{directory}: entry {error.index} fails, not {index}; check INDEX", ExitCode.NO) from None
    else:
        raise Failure(
            f"{directory}: entry {index} can be applied, so it may have been acknowledged; if the servers still do not"
            " start, rebuild the cluster with `coord restore DIRECTORY`",
            ExitCode.NO,
        )


def _record_skip(files: RealFiles, index: int) -> None:
    """Add `index` to the skipped entries of a locked directory. Raises `Failure` if the disk refuses the write."""
    indexes = {*read_skipped(files), index}
    try:
        write_skipped(files, indexes)
    except OSError as error:
        raise Failure(
            f"{files.directory}/{SKIPPED_NAME} was not written: {error.strerror}; check the disk and its free space,"
            " and run the command again before you start any member",
            ExitCode.NO,
        ) from None
