"""`coord verify`: check backups, data directories, or the log of a running cluster."""

from collections.abc import Mapping
from pathlib import Path

import click

from coord.admin import Admin
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.cluster_options import cluster_options
from coord.cli.common.exit_codes import ExitCode, Failure, errors_as_exit_codes
from coord.cli.common.lines import print_lines
from coord.cli.common.parameters import Parsed
from coord.cli.common.progress import progress_bar
from coord.core.proofs import LogHead
from coord.platform import require_unix
from coord_protocol.errors import ClusterReset


@click.command()
@click.argument("paths", metavar="[PATH…]", nargs=-1, type=click.Path(exists=True, path_type=Path))
@click.option("--log", is_flag=True, help="Check the log of a running cluster, and print its current head.")
@click.option("--head", type=Parsed("HEAD", LogHead.parse), help="With --log: the head that an earlier run printed.")
@cluster_options
def verify(cluster: ClusterOptions, *, paths: tuple[Path, ...], log: bool, head: LogHead | None) -> None:
    """Check the integrity of backups, data directories, or the log of a running cluster.

    Each PATH is a backup, or the data directory of a stopped server. The command verifies the checksums and the log's
    hash chain, so it detects even a single changed byte in a backup, a snapshot or the log. It does not read the change
    history, which a server does not need to start. It reports the first damage in each PATH, and changes nothing.

    --log prints the head of a running cluster: a short text that identifies everything the cluster has committed. Store
    the head outside the cluster, and pass it as --head next time. The command then checks that the log of every listed
    server still begins with everything up to that head. It names the servers that it could not check on stderr. A load
    balancer's address, or a host name with several addresses, checks only one member. The check covers the log, not
    snapshots.

    Exits with 1 if a backup or a directory is damaged, if a directory has lost data or is in use, or if any server
    contradicts --head or another server. Otherwise, --log succeeds if at least one server proves the head. Exits with 5
    if the servers no longer have the log that the proof needs; run the command without --head to get a new head.
    """
    if not log and head is not None:
        raise click.UsageError("--head needs --log")
    if (log and paths) or (not log and not paths):
        raise click.UsageError("give either the PATH of a backup or a data directory, or --log for a running cluster")

    if log:
        click.echo(_verify_logs(cluster, head))
    else:
        _verify_files(paths)


def _verify_logs(cluster: ClusterOptions, head: LogHead | None) -> LogHead:
    """Check `head` at every listed server, and return a current head on which they agree. Raises `Failure`."""
    heads = {} if head is None else {"the head": head}
    new_head = None
    contradictions: list[str] = []
    exit_codes: list[int] = []
    for address in cluster.addresses:
        try:
            answer = cluster.at(address).read(lambda client: _prove_all(Admin(client), heads))
        except Failure as failure:  # includes a lagging member, which times out if it does not catch up
            click.echo(f"warning: {address} was not checked: {failure.message}", err=True)
            exit_codes.append(failure.exit_code)
            continue

        if isinstance(answer, str):
            contradictions.append(f"{address} {answer}")
        elif new_head is None:
            # The other servers must prove this head too. If it were forged, the next run would blame the intact logs.
            new_head = answer
            heads[f"the server {address}, and either one may be wrong"] = new_head

    if contradictions:
        raise Failure("\n".join(contradictions), ExitCode.NO)
    if new_head is None:
        # A server's refusal has a higher exit code than silence, and tells the operator more.
        raise Failure("no server could be checked", max(exit_codes))
    return new_head


async def _prove_all(admin: Admin, heads: Mapping[str, LogHead]) -> LogHead | str:
    """Return a server's current head, or describe its first contradiction. `heads` has the heads by their names."""
    if not heads:
        return await admin.head()
    for name, head in heads.items():
        try:
            current_head = await admin.prove(head)
        except ClusterReset as error:
            return f"contradicts {name}: {error}"
    return current_head


def _verify_files(paths: tuple[Path, ...]) -> None:
    with errors_as_exit_codes(NotImplementedError):
        require_unix("the check of backups and data directories")
    # These modules need Unix, and --log does not.
    from coord.backup.errors import DATA_ERRORS  # noqa: PLC0415
    from coord.backup.verification import verify as verify_path  # noqa: PLC0415

    are_all_intact = True
    for path in paths:
        try:
            with progress_bar("checking"):
                summary = verify_path(path)
        except DATA_ERRORS as error:
            are_all_intact = False
            print_lines([f"{path}: {error}"])
        else:
            print_lines([f"{path}: intact, {summary}"])
    if not are_all_intact:
        raise Failure("at least one path is damaged, or could not be checked", ExitCode.NO)
