"""`coord prove`: verify that the log of a cluster was not changed."""

import click

from coord.admin import Admin
from coord.cli.common.cluster import ClusterOptions, cluster_options
from coord.cli.common.parameters import Parsed, parse_zxid
from coord.core.proofs import LogHead


@click.command()
@click.argument("head", type=Parsed("HEAD", LogHead.parse), required=False)
@click.option(
    "--zxid", type=Parsed("ZXID", parse_zxid), default="0", show_default=False,
    help="A write that the log must contain: the mzxid of `coord stat`.",
)  # fmt: skip
@cluster_options
def prove(cluster: ClusterOptions, *, head: LogHead | None, zxid: int) -> None:
    """Verify that the log of the cluster still begins with everything before HEAD, and print the current head.

    A head is a short text that identifies everything the cluster had committed. Store the head outside of the cluster,
    and pass it as HEAD the next time. Exits with 1 if entries of the log were changed or removed since.
    """
    click.echo(cluster.run(lambda client: Admin(client).prove(head, zxid=zxid)))
