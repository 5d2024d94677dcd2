"""`coord admin snapshot`: have a server write a snapshot now."""

import json

import click

from coord.admin import Admin
from coord.cli.common.cluster import ClusterOptions, cluster_options, json_option


@click.command()
@json_option
@cluster_options
def snapshot(cluster: ClusterOptions, *, as_json: bool) -> None:
    """Have the first server that answers write a snapshot of its state to its disk, and wait until it is written.

    Servers also do so automatically as their logs grow. To choose the server, name only that server in --servers. For a
    large state, raise --timeout.

    Only for operators. The server's user and root are operators on the server's machine. Elsewhere, use
    the operator's profile, or set COORD_AUTH=digest:super:PASSWORD, with COORD_PROFILE in place of --profile.
    """
    taken = cluster.read(lambda client: Admin(client).snapshot())
    if as_json:
        click.echo(json.dumps({"zxid": taken.zxid, "bytes": taken.file_bytes}))
    else:
        size = f", {taken.file_bytes:,} bytes" if taken.file_bytes else ""
        click.echo(f"snapshot of zxid {taken.zxid} is on the disk{size}")
