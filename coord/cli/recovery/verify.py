"""`coord verify`: check backups, data directories, or the log of a running cluster."""

from pathlib import Path

import click

from coord.admin import Admin
from coord.cli.common.cluster import ClusterOptions, cluster_options
from coord.cli.common.exit_codes import ExitCode, Failure, errors_as_exit_codes
from coord.cli.common.lines import print_lines
from coord.cli.common.parameters import Parsed, parse_zxid
from coord.cli.common.progress import progress_bar
from coord.core.proofs import LogHead
from coord.platform import require_unix


@click.command()
@click.argument("paths", metavar="[PATH…]", nargs=-1, type=click.Path(exists=True, path_type=Path))
@click.option("--log", is_flag=True, help="Check the log of a running cluster, and print its current head.")
@click.option("--head", type=Parsed("HEAD", LogHead.parse), help="With --log: the head that an earlier run printed.")
@click.option(
    "--zxid", type=Parsed("ZXID", parse_zxid),
    help="With --log: a write that the log must contain, such as the mzxid of `coord get --stat`.",
)  # fmt: skip
@cluster_options
def verify(
    cluster: ClusterOptions, *, paths: tuple[Path, ...], log: bool, head: LogHead | None, zxid: int | None
) -> None:
    """Check the integrity of backups, data directories, or the log of a running cluster.

    Each PATH is a backup, or the data directory of a stopped server. The command verifies all checksums and the log's
    hash chain, so it detects even a single changed byte. It reports the first damage in each PATH, and changes nothing.

    --log prints the head of a running cluster: a short text that identifies everything the cluster has committed. Store
    the head outside the cluster, and pass it as --head next time. The command then checks that the log still begins
    with everything up to that head.

    Exits with 1 if a backup or a directory is damaged, if a directory has lost data or is in use, or if log entries
    were changed or removed since --head. Exits with 5 if the server no longer has the log that the proof needs.
    """
    if not log and (head is not None or zxid is not None):
        raise click.UsageError("--head and --zxid need --log")
    if (log and paths) or (not log and not paths):
        raise click.UsageError("give either the PATH of a backup or a data directory, or --log for a running cluster")

    if log:
        current_head = cluster.read(lambda client: Admin(client).prove(head, zxid=zxid or 0))
        click.echo(current_head)
    else:
        _verify_files(paths)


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
