"""`coord backup`: save a cluster while it serves clients."""

import json
from contextlib import closing
from functools import partial
from pathlib import Path

import click

from coord.admin.operators import as_operator
from coord.backup.backup_file import Backup, UnfinishedBackup
from coord.backup.download import back_up
from coord.backup.errors import DATA_ERRORS
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.cluster_options import cluster_options
from coord.cli.common.exit_codes import errors_as_exit_codes
from coord.cli.common.parameters import json_option
from coord.cli.common.progress import Tally, progress_bar
from coord.cli.znodes.policy import read_crdt_roots
from coord_client import Client
from coord_protocol.errors import QuotaExceeded
from coord_protocol.printable import printable


@click.command()
@click.argument("file", type=click.Path(readable=False, path_type=Path))
@json_option
@cluster_options
def backup(cluster: ClusterOptions, *, file: Path, as_json: bool) -> None:
    """Save the state of a running cluster to the new file FILE, using the first server that answers.

    A backup is a point-in-time copy that contains every write acknowledged before the backup began, except for unmerged
    writes to CRDT subtrees (see `coord status`). FILE appears only when the backup is complete and verified.

    A backup contains the cluster's secret and all znodes, regardless of their ACLs, so protect it like the servers' own
    data.

    Requires operator rights. On the server's machine, the server's user and root have them. Elsewhere, use the
    operator's profile, or set COORD_AUTH=digest:super:PASSWORD, with COORD_PROFILE in place of --profile.

    The server first writes a snapshot to its own disk. If that disk is full or hangs, the command tries the other
    servers. Exits with 1 if no server can write a snapshot, or if FILE exists or cannot be written.
    """
    if str(file) == "-":
        raise click.UsageError("a backup cannot be written to stdout: name a file")

    tally = Tally()
    with (
        errors_as_exit_codes(*DATA_ERRORS),
        closing(UnfinishedBackup(file)) as draft,
        progress_bar("saving", tally.read),
    ):
        crdt_roots = read_crdt_roots(cluster)
        saved = cluster.run(partial(_save, cluster, draft, tally))

    for path in map(printable, crdt_roots):
        warning = f"warning: {path} is a CRDT subtree, and its unmerged writes are not in the backup"
        click.echo(f"{warning}: see `coord status`", err=True)
    if as_json:
        click.echo(json.dumps({"cluster": f"{saved.cluster:016x}", "zxid": saved.end.index, "bytes": saved.size}))
    else:
        click.echo(f"saved cluster {saved.cluster:016x} up to zxid {saved.end.index}, {saved.size:,} bytes")


async def _save(cluster: ClusterOptions, draft: UnfinishedBackup, tally: Tally, client: Client) -> Backup:
    """Save a backup from the server of `client`. If that server cannot write a snapshot, try the other servers."""
    try:
        return await as_operator(client, lambda operator: back_up(operator, draft, tally.update))
    except QuotaExceeded as error:
        transport = client.session.transport
        if transport is None or transport.address not in cluster.addresses:
            raise  # it is unknown which server to leave out
        other_addresses = [address for address in cluster.addresses if address != transport.address]
        if not other_addresses:
            raise
        click.echo(printable(f"warning: {error}; trying another server"), err=True)

    other_servers = cluster.at(*other_addresses)
    async with other_servers.connect(connect_timeout=cluster.timeout) as other_client:
        return await _save(other_servers, draft, tally, other_client)
