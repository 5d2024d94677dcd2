"""`coord backup`: save a cluster while it serves clients."""

import json
from contextlib import closing
from pathlib import Path

import click

from coord.backup.backup_file import Draft
from coord.backup.download import back_up
from coord.backup.errors import DATA_ERRORS
from coord.cli.common.cluster import ClusterOptions, cluster_options, json_option, or_as_operator
from coord.cli.common.exit_codes import errors_as_exit_codes
from coord.cli.common.progress import Tally, progress_bar
from coord.cli.znodes.policy import read_crdt_roots
from coord_protocol.printable import printable


@click.command()
@click.argument("file", type=click.Path(readable=False, path_type=Path))
@json_option
@cluster_options
def backup(cluster: ClusterOptions, *, file: Path, as_json: bool) -> None:
    """Save the state of a running cluster in the new file FILE, from the first server that answers.

    A backup shows the state at one moment, and has all writes that were acknowledged before it began. Only unmerged
    writes to CRDT subtrees are not saved (see `coord status`). FILE appears when the backup is complete and checked.

    A backup contains all znodes, whatever their ACLs, and the cluster's secret: protect it like the servers' own data.
    Only operators may make a backup. The server's user and root are operators on the server's machine. Elsewhere, use
    the operator's profile, or set COORD_AUTH=digest:super:PASSWORD, with COORD_PROFILE in place of --profile.

    Exits with 1 if FILE exists or cannot be written.
    """
    if str(file) == "-":
        raise click.UsageError("a backup cannot be written to stdout: name a file")
    tally = Tally()
    with errors_as_exit_codes(*DATA_ERRORS), closing(Draft(file)) as draft, progress_bar("saving", tally.read):
        crdt_roots = read_crdt_roots(cluster)
        saved = cluster.follow(or_as_operator(lambda client: back_up(client, draft, tally.update)))
    for path in map(printable, crdt_roots):
        warning = f"warning: {path} is a CRDT subtree, and its unmerged writes are not in the backup"
        click.echo(f"{warning}: see `coord status`", err=True)
    if as_json:
        click.echo(json.dumps({"cluster": f"{saved.cluster:016x}", "zxid": saved.end.index, "bytes": saved.size}))
    else:
        click.echo(f"saved cluster {saved.cluster:016x} up to zxid {saved.end.index}, {saved.size:,} bytes")
