"""`coord recovery rebuild`: create a new cluster from the data directories of stopped servers."""

from collections.abc import Sequence
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from pathlib import Path

import click

from coord.backup.bootstrap import load
from coord.backup.errors import DATA_ERRORS
from coord.backup.survivors import Survivor, losses, most_up_to_date
from coord.cli.common.confirmation import require_terminal_or_yes, yes_option
from coord.cli.common.exit_codes import errors_as_exit_codes
from coord.cli.common.progress import progress_bar
from coord.cli.recovery.bootstrap import BootstrapPlan, bootstrap_options, policy_warnings
from coord.cli.recovery.options import directories_argument
from coord.core.features.crdt.deltas import unmerged_paths
from coord.core.raft.types import MemberId
from coord.core.state.machine import Machine
from coord.server.storage.files import StoppedFiles
from coord_protocol.printable import printable


@click.command(short_help="Create a new cluster from the directories of stopped servers.")
@directories_argument
@yes_option
@bootstrap_options
def rebuild(plan: BootstrapPlan, *, directories: tuple[Path, ...], yes: bool) -> None:
    """Create the data directory of one member of a new cluster from the directories of the remaining members.

    Use this when a majority is permanently lost, to turn a single server into a cluster or back, or to run a copy of a
    cluster at other addresses.

    Name all remaining directories, or copies of them; their servers must be stopped. The most up-to-date directory is
    used, and none is changed. The command reports what may be lost, and asks for confirmation. Then run it for the
    other members of the new cluster, as described in `coord restore --help`. Members of the old cluster that come back
    are refused.

    Only the log is recovered: CRDT subtrees lack the unmerged writes.

    Exits with 1 if a directory is in use or damaged, and names that directory. If it cannot be repaired, run the
    command without it.
    """
    if plan.data.resolve() in [directory.resolve() for directory in directories]:
        raise click.UsageError(f"--data must be a new directory: the command reads {plan.data}, and does not change it")
    require_terminal_or_yes(yes)
    with errors_as_exit_codes(*DATA_ERRORS), ExitStack() as stack:
        survivors = []
        for directory in directories:  # they stay locked, so that their servers cannot start meanwhile
            click.echo(f"reading {directory}", err=True)
            survivors.append(stack.enter_context(closing(Survivor(StoppedFiles(str(directory))))))
        best = most_up_to_date(survivors)
        with progress_bar("loading"):
            machine = load(best)
        _report_losses(survivors, best, machine)
        if not yes:
            click.confirm("Create a new cluster from it?", abort=True, err=True)
        plan.carry_out(machine, best, ["coord", "recovery", "rebuild", *map(str, directories)])


def _report_losses(survivors: Sequence[Survivor], best: Survivor, machine: Machine) -> None:
    """Print how far each directory's log reaches, and which writes the new cluster may lack."""
    lost = losses(survivors, machine)
    moment = datetime.fromtimestamp(machine.time_ms / 1000, UTC).isoformat(sep=" ", timespec="seconds")
    for survivor in survivors:
        click.echo(
            f"{survivor.directory}: member {survivor.member} up to zxid {survivor.end.index} of term"
            f" {survivor.end.term}",
            err=True,
        )
    click.echo(f"{best.directory} is the most up-to-date. Its last entry is from {moment}.", err=True)
    missing = _listed(lost.missing) or "none"
    click.echo(f"Members were {_listed(lost.members)}; missing or incomplete: {missing}.", err=True)
    warnings = policy_warnings(machine)
    for survivor in survivors:
        if paths := unmerged_paths(survivor.values, machine):
            warnings.append(
                f"warning: {survivor.directory} has unmerged writes that the new cluster lacks;"
                f" znodes: {len(paths):,}, such as {printable(min(paths))}"
            )
    for warning in warnings:
        click.echo(warning, err=True)
    if lost.is_complete and len(lost.members) == 1:
        click.echo("This is a single server. Never start it again: it would serve beside the new cluster.", err=True)
    elif lost.is_complete and warnings:
        click.echo(
            "These directories are a majority, so no recovery is needed: start these members again, and replace the "
            "others. That keeps their unmerged writes.",
            err=True,
        )
    elif lost.is_complete:
        click.echo(
            "These directories are a majority, so nothing that was acknowledged is missing, and no recovery is "
            "needed: start these members again, and replace the others.",
            err=True,
        )
    else:
        click.echo(
            "Every later write that only those members have is lost, even if it was acknowledged to its client.",
            err=True,
        )


def _listed(members: Sequence[MemberId]) -> str:
    return ", ".join(map(str, members))
