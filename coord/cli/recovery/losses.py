"""The report that `coord restore` prints for data directories: which writes the new cluster may lack."""

from collections.abc import Sequence
from datetime import UTC, datetime

import click

from coord.backup.survivors import Survivor, losses
from coord.cli.recovery.bootstrap import policy_warnings
from coord.core.features.crdt.deltas import unmerged_paths
from coord.core.state.machine import Machine
from coord_protocol.printable import printable


def report_losses(survivors: Sequence[Survivor], best: Survivor, machine: Machine) -> None:
    """Print how far each directory's log reaches, and which writes the new cluster may lack."""
    lost = losses(survivors, machine)
    for survivor in survivors:
        click.echo(
            f"{survivor.directory}: member {survivor.member} up to zxid {survivor.end.index} of term"
            f" {survivor.end.term}",
            err=True,
        )

    last_entry_time = datetime.fromtimestamp(machine.time_ms / 1000, UTC).isoformat(sep=" ", timespec="seconds")
    click.echo(f"{best.directory} is the most up-to-date. Its last entry is from {last_entry_time}.", err=True)
    members = ", ".join(map(str, lost.members))
    missing = ", ".join(map(str, lost.missing)) or "none"
    click.echo(f"Members were {members}; missing or incomplete: {missing}.", err=True)

    warnings = policy_warnings(machine)
    for survivor in survivors:
        paths = unmerged_paths(survivor.values, machine)
        if paths:
            warnings.append(
                f"warning: {survivor.directory} has unmerged writes that the new cluster lacks;"
                f" znodes: {len(paths):,}, such as {printable(min(paths))}"
            )
    for warning in warnings:
        click.echo(warning, err=True)

    if len(lost.members) == 1:
        conclusion = _conclude_for_single_server(is_intact=lost.has_majority)
    else:
        conclusion = _conclude_for_cluster(has_majority=lost.has_majority, may_have_unmerged_writes=bool(warnings))
    click.echo(conclusion, err=True)
    if lost.has_majority:
        click.echo(
            "Acknowledged writes after the last entry are lost if a directory is an old copy or was rolled back,"
            " which this command cannot tell. Check the time of that entry.",
            err=True,
        )


def _conclude_for_single_server(*, is_intact: bool) -> str:
    if is_intact:
        return "This is a single server. Never start it again: it would serve beside the new cluster."
    return (
        "This single server is damaged. Any write after that entry is lost, even if it was acknowledged."
        " Never start the old directory again."
    )


def _conclude_for_cluster(*, has_majority: bool, may_have_unmerged_writes: bool) -> str:
    if not has_majority:
        return "Every later write that only those members have is lost, even if it was acknowledged to its client."
    if may_have_unmerged_writes:
        return (
            "These directories are a majority, so the old cluster could also continue, with their unmerged writes. "
            "If it does, the new cluster is a separate copy."
        )
    return (
        "These directories are a majority, so the old cluster could also continue with these members. "
        "If it does, the new cluster is a separate copy."
    )
