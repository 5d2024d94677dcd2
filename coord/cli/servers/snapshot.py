"""`coord admin snapshot`: have a server write a snapshot now."""

import json

import click

from coord.admin import Admin
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.cluster_options import cluster_options
from coord.cli.common.parameters import json_option


@click.command()
@json_option
@cluster_options
def snapshot(cluster: ClusterOptions, *, as_json: bool) -> None:
    """Make the first server that answers write a snapshot of its state to disk, and wait until it is written.

    Servers also take snapshots automatically as their logs grow. To choose the server, list only that one in --servers.
    For a large state, raise --timeout.

    Requires operator rights. On the server's machine, the server's user and root have them. Elsewhere, use the
    operator's profile, or set COORD_AUTH=digest:super:PASSWORD, with COORD_PROFILE in place of --profile.
    """
    result = cluster.read(lambda client: Admin(client).snapshot())
    if as_json:
        click.echo(json.dumps({"zxid": result.zxid, "bytes": result.file_bytes}))
        return

    message = f"snapshot of zxid {result.zxid} is on the disk"
    if result.file_bytes:
        message += f", {result.file_bytes:,} bytes"
    click.echo(message)
