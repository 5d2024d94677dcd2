"""`coord admin repair`: let a server without other members start again although it has lost data."""

from contextlib import closing
from pathlib import Path

import click

from coord.backup.bootstrap import load
from coord.backup.errors import DATA_ERRORS, BootstrapError
from coord.backup.survivors import Survivor
from coord.cli.common.confirmation import require_terminal_or_yes, yes_option
from coord.cli.common.exit_codes import errors_as_exit_codes
from coord.cli.common.lines import print_lines
from coord.core.raft.ready import Persist
from coord.core.raft.types import Integrity, MemberId
from coord.server.storage.errors import ForeignMember
from coord.server.storage.files import RealFiles, StoppedFiles
from coord.server.storage.store import Store
from coord.server.storage.trial import TrialFiles


@click.command()
@click.argument("directory", type=click.Path(exists=True, file_okay=False, path_type=Path))
@yes_option
def repair(*, directory: Path, yes: bool) -> None:
    """Let a server without other members continue from the intact beginning of its damaged log.

    Everything after the damage is lost, although it was acknowledged to clients. If there is a backup that is newer,
    use `coord restore` instead. The damaged files are kept until the server starts again.

    The command does not change a member of a larger cluster. Such a member repairs itself, and restores the lost data
    from the other members.
    """
    require_terminal_or_yes(yes)
    with errors_as_exit_codes(*DATA_ERRORS):
        with closing(StoppedFiles(str(directory))) as stopped:
            stopped.lock()  # the server must not start between the trial and the answer
            try:
                member = MemberId(1)
                is_damaged = _try_repair(directory, member)
            except ForeignMember as error:  # the log names its member even if the identity file is damaged
                member = error.owner
                is_damaged = _try_repair(directory, member)
            if not is_damaged:
                print_lines([f"{directory} is not damaged"])
                return
            if not yes:
                click.confirm("Continue without the lost data?", abort=True, err=True)
        with closing(Store.open(RealFiles(str(directory)), member, repairs=True)) as store:
            store.write([Persist(token=1, hard_state=None, truncate_from=None, batches=[], integrity=Integrity.INTACT)])


def _try_repair(directory: Path, member: MemberId) -> bool:
    """Repair the directory in memory, and print the damage. Return whether the directory needs a repair.

    Raises `BootstrapError` for a damaged directory that is not known to belong to a single server.
    """
    trial = TrialFiles(str(directory))
    with closing(Store.open(trial, member, repairs=True)) as store:
        if store.stored.integrity is Integrity.INTACT:
            return False
        print_lines([store.damage or f"{directory} has lost data, or is a copy that may be older than the original"])
    with closing(Survivor(trial)) as survivor:
        members = load(survivor).members.membership.configuration.members
    if not members:  # a member that is taken for a single server would vote without the data that it has acknowledged
        raise BootstrapError(
            f"{directory} has no data before the damage. A member of a cluster restores its data when it starts. For a "
            "single server, restore a backup with `coord restore`, or start it with an empty directory"
        )
    if others := [other for other in members if other != member]:
        listed = ", ".join(map(str, others))
        raise BootstrapError(
            f"member {member} restores its lost data from members {listed} when it starts; if most of them are "
            "permanently lost, start and stop it once, and then use `coord restore DIRECTORY`"
        )
    return True
