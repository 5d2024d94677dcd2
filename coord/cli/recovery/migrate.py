"""`coord admin migrate`: create a new cluster from ZooKeeper's data."""

import gc
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import zip_longest
from pathlib import Path
from typing import Final

import click

from coord.backup.errors import DATA_ERRORS, BootstrapError
from coord.backup.zookeeper_import.conversion import cache_results, convert
from coord.backup.zookeeper_import.ensemble import Ensemble
from coord.backup.zookeeper_import.files import LoadedTree
from coord.backup.zookeeper_import.running import signs_of_life
from coord.cli.common.exit_codes import errors_as_exit_codes
from coord.cli.common.progress import progress_bar
from coord.cli.recovery.bootstrap import BootstrapPlan, bootstrap_options
from coord.core.state.machine import Machine
from coord.server.storage.bootstrap import require_empty
from coord.server.storage.files import StoppedFiles
from coord_protocol.address import Address
from coord_protocol.printable import printable

POLL_SECONDS: Final = 0.01  # between two looks for the file of --prepare-until; it adds to the pause
FOLLOW_SECONDS: Final = 1.0  # between two readings of the logs; the last reading then has few transactions left

READ_ATTEMPTS: Final = 3
"""Number of attempts to read the files of a running server. An attempt fails if it overlaps with a write or a purge."""

_DIRECTORY: Final = click.Path(exists=True, file_okay=False, path_type=Path)


@click.command()
@click.argument("data_dirs", metavar="DATADIR…", nargs=-1, required=True, type=_DIRECTORY)
@click.option(
    "--log-dir", "log_dirs", type=_DIRECTORY, multiple=True,
    help="The dataLogDir, if the servers have one: once for each DATADIR, in the same order.",
)  # fmt: skip
@click.option(
    "--prepare-until", metavar="FILE", type=click.Path(path_type=Path),
    help="Read the files while ZooKeeper runs, and finish when FILE appears. Create FILE when ZooKeeper has stopped.",
)  # fmt: skip
@click.option(
    "--force", is_flag=True,
    help="Migrate although ZooKeeper runs, or without a majority of its servers. Acknowledged writes may be lost.",
)  # fmt: skip
@bootstrap_options
def migrate(
    plan: BootstrapPlan, *, data_dirs: Sequence[Path], log_dirs: Sequence[Path], prepare_until: Path | None, force: bool
) -> None:
    """Create the data directory of one member of a new cluster from the data of ZooKeeper 3.4 to 3.9.

    Each DATADIR is the dataDir of one server, or a copy of it; nothing in it is changed. Name all servers of an
    ensemble, or at least a majority: the command selects the server that has all acknowledged writes. Run this for each
    new member, with the same directories, --members and --bootstrap-time. Then start the members with `coord serve`, at
    ZooKeeper's client addresses. coord/docs/guides/from-zookeeper.md has the whole procedure.

    A standalone server needs only its DATADIR and --data. The clients may keep running, and keep their sessions. To
    keep their pause short, start the command with --prepare-until before you stop ZooKeeper.

    Hard quotas are enforced from now on, even if ZooKeeper was started without enforceQuota. Znodes below /zookeeper
    that are not a valid policy or quota are dropped with a warning. Other invalid paths, ACLs and data are dropped only
    with --drop-invalid; without it, the command names them and exits with 1.

    All checksums and ZooKeeper's digest of the tree are verified. An unfinished snapshot or an unfinished last
    transaction is ignored with a warning, as ZooKeeper also ignores them.

    Exits with 1 if ZooKeeper still runs, if --data is not empty, or if anything else is damaged or missing. The
    message names the damaged place.
    """
    if log_dirs and len(log_dirs) != len(data_dirs):
        raise click.UsageError(f"give --log-dir once for each of the {len(data_dirs)} DATADIRs, in the same order")
    if prepare_until is not None and prepare_until.exists():
        raise click.UsageError(f"--prepare-until {prepare_until} exists: remove it, and create it after the stop")
    for source in (*data_dirs, *log_dirs):
        if source.resolve().is_relative_to(plan.data.resolve()):
            raise click.UsageError(
                f"--data {plan.data} holds ZooKeeper's files: name a new directory, such as {plan.data / 'coord'}"
            )
    has_time = click.get_current_context().params["bootstrap_time"] is not None
    if prepare_until is not None and len(plan.new.members) > 1 and not has_time:
        raise click.UsageError("give all members the same --bootstrap-time, or they will refuse each other")
    ensemble = Ensemble(list(zip_longest(data_dirs, log_dirs)))
    with errors_as_exit_codes(*DATA_ERRORS):
        require_empty(StoppedFiles(str(plan.data)))
        with progress_bar("loading"):
            _read_running(ensemble)
        if len(ensemble.peers) > 1 and len(plan.new.members) == 1:
            click.echo(
                f"Warning: ZooKeeper has {len(ensemble.peers)} servers, and this migration makes one server. Several"
                " such servers would each grant the same locks: for a cluster, give --members",
                err=True,
            )
        if prepare_until is not None:
            _refuse(ensemble.missing_majority(), force=force)
            _prepare(plan, ensemble, prepare_until)
        own_ports = {Address.parse(address).port for address in plan.new.members.values() if address}
        if sign := next(signs_of_life(ensemble, own_ports), None):
            _refuse(f"ZooKeeper still runs ({sign}): stop all its servers, then migrate again", force=force)
        ensemble.read()  # only a reading after the check is complete: ZooKeeper may have stopped just now
        _refuse(ensemble.missing_majority(), force=force)
        options = [f"--log-dir={directory}" for directory in log_dirs] + (["--force"] if force else [])
        # Verifying would add 0.8 s for 100,000 znodes to the pause (measured), and the server checks the files next.
        _finish(
            plan,
            ensemble,
            ["coord", "admin", "migrate", *map(str, data_dirs), *options],
            verifies=prepare_until is None,
        )


def _read_running(ensemble: Ensemble) -> None:
    """Read files that may change meanwhile."""
    for _ in range(READ_ATTEMPTS - 1):
        with suppress(*DATA_ERRORS):
            ensemble.read()
            return
    ensemble.read()


def _refuse(problem: str, *, force: bool) -> None:
    """Raise `BootstrapError` if there is a problem; with `force`, print a warning instead."""
    if problem and not force:
        raise BootstrapError(f"{printable(problem)}. For a rehearsal, or to accept a loss of writes, add --force")
    if problem:
        remedy = "Restart all clients before they use the new cluster, which may not know their locks"
        click.echo(f"Warning: {printable(problem)}. {remedy}", err=True)


def _prepare(plan: BootstrapPlan, ensemble: Ensemble, until: Path) -> None:
    """Check all that can be checked before the stop, then follow the logs until the file `until` exists."""
    found = ensemble.newest.found
    plan.dry_run(convert(found.tree, found.zxid, b"")[0])
    for server in ensemble.servers:  # any server may be the newest after the stop
        cache_results(server.found.tree)
    gc.freeze()  # a collection that scans the trees would lengthen the pause
    click.echo(f"prepared up to ZooKeeper's zxid {found.zxid:#x}: stop ZooKeeper, then create {until}", err=True)
    read_at = time.monotonic()
    while not until.exists():
        time.sleep(POLL_SECONDS)
        if time.monotonic() > read_at + FOLLOW_SECONDS:
            # A copy that is being updated may be inconsistent for a while. The last reading reports a lasting error.
            with suppress(*DATA_ERRORS):
                ensemble.read()
            read_at = time.monotonic()
    if not ensemble.servers:
        _read_running(ensemble)


def _finish(plan: BootstrapPlan, ensemble: Ensemble, command_line: Sequence[str], *, verifies: bool) -> None:
    """Write the new directory from the server that has all acknowledged writes."""
    found = ensemble.newest.found
    digest = found.tree.digest()
    machine, log_end = convert(found.tree, found.zxid, found.fingerprint(digest))
    for warning in found.warnings:
        click.echo(f"Warning: {printable(warning)}", err=True)
    if found.recorded_digest not in (None, digest):
        click.echo(
            "Warning: the tree does not match the digest that ZooKeeper recorded; ZooKeeper would load the same tree,"
            " and log the mismatch: compare the digests in the logs of its servers",
            err=True,
        )
    click.echo(_summary(found, machine, is_confirmed=found.recorded_digest == digest), err=plan.as_json)
    plan.carry_out(machine, log_end, command_line, verifies=verifies)
    _warn_of_policies(machine)


def _warn_of_policies(machine: Machine) -> None:
    """Warn of each imported policy. ZooKeeper gives policy znodes no meaning, so any client may have created them."""
    policies = machine.indexes.policies
    if policies is None:
        return
    for subtree in sorted(policies.reads):
        click.echo(
            f"Warning: {printable(subtree)} now has the policy {policies.policy_of(subtree)}, which any client of"
            " ZooKeeper could have stored: if it is not yours, run `coord policy clear`",
            err=True,
        )


def _summary(found: LoadedTree, machine: Machine, *, is_confirmed: bool) -> str:
    data_bytes = sum(len(znode.data or b"") for znode in machine.znodes.values())
    sound = "; ZooKeeper's digest of it is the same" if is_confirmed else ""
    transactions = f"{found.transactions:,} transactions"
    read = transactions if found.snapshot is None else f"{found.snapshot} and {transactions} after it"
    return (
        f"read {read}, up to ZooKeeper's zxid {found.zxid:#x}:"
        f" {len(machine.znodes):,} znodes with {data_bytes:,} bytes{sound}; {len(machine.leases.imported):,} sessions"
        " continue"
    )
