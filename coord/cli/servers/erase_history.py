"""`coord admin erase-history`: erase the history of changes.

It is a separate command because, as an option of `coord history PATH`, it would seem to erase only that path.
"""

import click

from coord.admin import Admin
from coord.admin.operators import require_operator
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.cluster_options import cluster_options
from coord.cli.common.confirmation import require_terminal_or_yes, yes_option


@click.command(name="erase-history")
@yes_option
@cluster_options
def erase_history(cluster: ClusterOptions, *, yes: bool) -> None:
    """Erase the history of ALL znodes on all members, for example after a secret was stored by mistake.

    The history of a single path cannot be erased. Afterwards, `coord history` and --at reach back only to the moment of
    this command, and a watch cannot resume from an earlier zxid.

    The znodes themselves are not changed, so overwrite or delete a secret first. The members' logs and snapshots, and
    your backups, may still contain the secret.

    Requires operator rights. On the server's machine, the server's user and root have them. Elsewhere, use the
    operator's profile, or set COORD_AUTH=digest:super:PASSWORD, with COORD_PROFILE in place of --profile.
    """
    if cluster.chroot:
        raise click.UsageError(f"this erases the history of all znodes; name the servers without {cluster.chroot}")
    require_terminal_or_yes(yes)
    if not yes:
        cluster.read(require_operator)
        click.confirm(f"Erase the history of ALL znodes on all members of {cluster.servers}?", abort=True, err=True)

    cluster.write(lambda client: Admin(client).erase_history())
    click.echo("erased the history of all znodes; the log, snapshots and backups keep their copies", err=True)
