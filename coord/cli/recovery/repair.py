"""`coord admin repair`: let a server without other members start again although it has lost data."""

from contextlib import closing
from pathlib import Path

import click

from coord.backup.bootstrap import load
from coord.backup.errors import DATA_ERRORS, BootstrapError
from coord.backup.survivors import Survivor, losses
from coord.cli.common.confirmation import require_terminal_or_yes, yes_option
from coord.cli.common.exit_codes import errors_as_exit_codes
from coord.cli.common.lines import print_lines
from coord.core.raft.membership import MAX_MEMBER_ID
from coord.core.raft.ready import Persist
from coord.core.raft.types import Integrity, MemberId
from coord.server.storage.files import RealFiles, StoppedFiles
from coord.server.storage.store import Store


@click.command()
@click.argument("directory", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option(
    "--id", "member", type=click.IntRange(1, MAX_MEMBER_ID), default=1, show_default=True, help="Id of the server."
)
@yes_option
def repair(*, directory: Path, member: int, yes: bool) -> None:
    """Let a server without other members continue from the intact beginning of its damaged log.

    Everything after the damage is lost, although it was acknowledged to clients. If there is a backup that is newer,
    use `coord restore` instead. The damaged files are kept until the server starts again.

    The command does not change a member of a larger cluster. Such a member repairs itself, and restores the lost data
    from the other members.
    """
    require_terminal_or_yes(yes)
    files = RealFiles(str(directory))
    with errors_as_exit_codes(*DATA_ERRORS):
        with closing(Store.open(files, MemberId(member), repairs=True)) as store:
            integrity, damage = store.stored.integrity, store.damage
        if integrity is Integrity.INTACT:
            print_lines([f"{directory} is not damaged"])
            return
        print_lines([damage or f"{directory} has lost data, or is a copy that may be older than the original"])
        with closing(Survivor(StoppedFiles(str(directory)))) as survivor:
            others = [other for other in losses([survivor], load(survivor)).members if other != member]
        if others:
            listed = ", ".join(map(str, others))
            raise BootstrapError(
                f"member {member} restores its lost data from members {listed} when it starts; if most of them are "
                "permanently lost, use `coord restore DIRECTORY`"
            )
        if not yes:
            click.confirm("Continue without the lost data?", abort=True, err=True)
        with closing(Store.open(files, MemberId(member))) as store:
            store.write([Persist(token=1, hard_state=None, truncate_from=None, batches=[], integrity=Integrity.INTACT)])
