"""`coord import`: create a new cluster from ZooKeeper's data."""

from pathlib import Path

import click
from rich.console import Console

from coord.backup.errors import DATA_ERRORS
from coord.cli.common.exit_codes import errors_as_exit_codes
from coord.cli.recovery.bootstrap import Plan, bootstrap_options
from coord.tree.machine import Machine
from coord.zookeeper_import.conversion import convert
from coord.zookeeper_import.files import LoadedTree, ServerFiles
from coord_protocol.printable import printable


@click.command("import")
@click.argument("data_dir", metavar="DATADIR", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option(
    "--log-dir", type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="The server's dataLogDir, if it has one.",
)  # fmt: skip
@bootstrap_options
def import_(plan: Plan, *, data_dir: Path, log_dir: Path | None) -> None:
    """Create the data directory of one member of a new cluster from the data of a ZooKeeper server, 3.4 to 3.9.

    DATADIR is the server's dataDir; nothing in it is changed. Stop the clients, then all servers, and use the server
    that stopped last, or a copy of its directories. Run this for each new member, with the same files: for the first
    one without --bootstrap-time, for the others with the value that the first run printed. Then start all of them with
    `coord serve`, and start the clients with the addresses of the new servers.

    All znodes are imported with their data, ACLs and versions, including containers, TTLs and quotas. Hard limits are
    enforced from now on, even if ZooKeeper was started without enforceQuota. All sessions have ended, and their
    ephemeral znodes are deleted. Zxids continue above ZooKeeper's last zxid, and sequence numbers continue where they
    were. ZooKeeper's list of members is not imported: give the new members with --members.

    The data is checked as a server checks requests. Znodes below /zookeeper that are not a valid policy or quota are
    dropped with a warning. Invalid paths, ACLs and data outside /zookeeper are dropped only with --drop-invalid;
    without it, the command names them and exits with 1.

    All checksums are verified, the tree is compared with the digest that ZooKeeper recorded, and the written files are
    read again. An unfinished snapshot or an unfinished last transaction is ignored with a warning, as ZooKeeper also
    ignores them. Exits with 1 if --data is not empty, or if anything else is damaged or missing. The message names the
    damaged place.
    """
    command_line = ["coord", "import", str(data_dir), *(["--log-dir", str(log_dir)] if log_dir is not None else [])]
    with errors_as_exit_codes(*DATA_ERRORS):
        with Console(stderr=True).status("loading"):
            found = ServerFiles(data_dir, log_dir).read()
        machine, log_end = convert(found.tree, found.zxid, found.fingerprint.digest())
        for warning in found.warnings:
            click.echo(f"Warning: {printable(warning)}", err=True)
        click.echo(_summary(found, machine), err=plan.as_json)
        plan.carry_out(machine, log_end, command_line)
        _warn_of_policies(machine)


def _warn_of_policies(machine: Machine) -> None:
    """Warn of each imported policy. ZooKeeper gives policy znodes no meaning, so any client may have created them."""
    policies = machine.tree.policies
    if policies is None:
        return
    for subtree in sorted(policies.reads):
        click.echo(
            f"Warning: {printable(subtree)} now has the policy {policies.policy_of(subtree)}, which any client of"
            " ZooKeeper could have stored: if it is not yours, run `coord policy clear`",
            err=True,
        )


def _summary(found: LoadedTree, machine: Machine) -> str:
    data_bytes = sum(len(znode.data or b"") for znode in machine.znodes.values())
    sound = "; ZooKeeper's digest of it is the same" if found.digest else ""
    return (
        f"read {found.snapshot.name} and {found.transactions:,} transactions after it, up to zxid {found.zxid:#x}:"
        f" {len(machine.znodes):,} znodes with {data_bytes:,} bytes{sound}"
    )
