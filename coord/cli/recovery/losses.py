"""The report of `coord restore` about the directories of stopped servers: which writes the new cluster may lack."""

from collections.abc import Sequence
from datetime import UTC, datetime

import click

from coord.backup.survivors import Survivor, losses
from coord.cli.recovery.bootstrap import policy_warnings
from coord.core.features.crdt.deltas import unmerged_paths
from coord.core.raft.types import MemberId
from coord.core.state.machine import Machine
from coord_protocol.printable import printable


def report_losses(survivors: Sequence[Survivor], best: Survivor, machine: Machine) -> None:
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
    elif len(lost.members) == 1:
        click.echo(
            "This single server is damaged. Any write after that entry is lost, even if it was acknowledged."
            " Never start the old directory again.",
            err=True,
        )
    elif lost.is_complete and warnings:
        click.echo(
            "These directories are a majority, so the old cluster could also continue, with their unmerged writes. "
            "If it does, the new cluster is a separate copy.",
            err=True,
        )
    elif lost.is_complete:
        click.echo(
            "These directories are a majority, so nothing that was acknowledged is missing. The old cluster "
            "could also continue with these members. If it does, the new cluster is a separate copy.",
            err=True,
        )
    else:
        click.echo(
            "Every later write that only those members have is lost, even if it was acknowledged to its client.",
            err=True,
        )


def _listed(members: Sequence[MemberId]) -> str:
    return ", ".join(map(str, members))
