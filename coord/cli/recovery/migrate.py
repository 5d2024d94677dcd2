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
from coord.backup.zookeeper_import.running import find_running_signs
from coord.cli.common.exit_codes import errors_as_exit_codes
from coord.cli.common.formatting import quantity
from coord.cli.common.progress import progress_bar
from coord.cli.recovery.bootstrap import BootstrapCommand, BootstrapPlan, bootstrap_options
from coord.core.state.machine import Machine
from coord.server.storage.bootstrap import reserve_directory
from coord_protocol.address import Address
from coord_protocol.printable import printable

POLL_SECONDS: Final = 0.01  # interval of the checks for the --prepare-until file; it adds to the downtime
FOLLOW_SECONDS: Final = 1.0  # interval of reading the logs, which leaves few transactions for the final read

READ_ATTEMPTS: Final = 3
"""Number of attempts to read the files of a running server. An attempt fails if it overlaps with a write or a purge."""

_DIRECTORY: Final = click.Path(exists=True, file_okay=False, path_type=Path)


@click.command(cls=BootstrapCommand)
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
    help="Migrate even if ZooKeeper is running, or without a majority of its servers. Acknowledged writes may be lost.",
)  # fmt: skip
@bootstrap_options
def migrate(
    plan: BootstrapPlan, *, data_dirs: Sequence[Path], log_dirs: Sequence[Path], prepare_until: Path | None, force: bool
) -> None:
    """Create the data directory of one member of a new cluster from the data of ZooKeeper 3.4 to 3.9.

    Each DATADIR is the dataDir of one ZooKeeper server, or a copy of it, and is only read. List all servers of the
    ensemble, or at least a majority: the command picks the server that has all acknowledged writes. Run the command for
    each new member, with the same directories, --members and --bootstrap-time. Then start the members with
    `coord serve`, at ZooKeeper's client addresses. coord/docs/guides/from-zookeeper.md describes the whole procedure.

    A standalone server needs only its DATADIR and --data. Clients may keep running, and they keep their sessions. To
    minimize downtime, start the command with --prepare-until before you stop ZooKeeper.

    After the migration, hard quotas are enforced even if ZooKeeper ran without enforceQuota. Znodes below /zookeeper
    that are not a valid policy or quota are dropped with a warning. Other invalid paths, ACLs and data are dropped only
    with --drop-invalid; without it, the command lists them and exits with 1.

    All checksums and ZooKeeper's digest of the tree are verified. Like ZooKeeper, the command ignores an unfinished
    snapshot or an unfinished last transaction, and it prints a warning.

    Exits with 1 if ZooKeeper is still running, if --data is not empty, or if anything else is damaged or missing. The
    message says where the damage is. After a failure, `coord serve` refuses the new directory until the command has
    succeeded.
    """
    _check_usage(plan, data_dirs, log_dirs, prepare_until)
    command_line = ["coord", "admin", "migrate", *map(str, data_dirs)]
    command_line += [f"--log-dir={directory}" for directory in log_dirs]
    if force:
        command_line.append("--force")

    ensemble = Ensemble(list(zip_longest(data_dirs, log_dirs)))
    with errors_as_exit_codes(*DATA_ERRORS):
        reserve_directory(plan.data)
        with progress_bar("loading"):
            _read_with_retries(ensemble)
        if len(ensemble.peers) > 1 and len(plan.new.members) == 1:
            click.echo(
                f"Warning: ZooKeeper has {len(ensemble.peers)} servers, and this migration makes one server. Several"
                " such servers would each grant the same locks: for a cluster, give --members",
                err=True,
            )

        if prepare_until is not None:
            _require_majority(ensemble, force=force)
            _prepare(plan, ensemble, prepare_until)

        _require_stopped(plan, ensemble, force=force)
        ensemble.read()  # ZooKeeper may have stopped just now, so only a read after the check is complete
        _require_majority(ensemble, force=force)

        # Verifying would add 0.8 s of downtime for 100,000 znodes (measured), and the server checks the files next.
        _finish(plan, ensemble, command_line, verifies=prepare_until is None)


def _check_usage(
    plan: BootstrapPlan, data_dirs: Sequence[Path], log_dirs: Sequence[Path], prepare_until: Path | None
) -> None:
    """Raise `click.UsageError` if the arguments do not fit together."""
    if log_dirs and len(log_dirs) != len(data_dirs):
        raise click.UsageError(f"give --log-dir once for each of the {len(data_dirs)} DATADIRs, in the same order")
    if prepare_until is not None and prepare_until.exists():
        raise click.UsageError(f"--prepare-until {prepare_until} exists: remove it, and create it after the stop")

    for source in (*data_dirs, *log_dirs):
        if source.resolve().is_relative_to(plan.data.resolve()):
            raise click.UsageError(
                f"--data {plan.data} holds ZooKeeper's files: name a new directory, such as {plan.data / 'coord'}"
            )

    has_bootstrap_time = click.get_current_context().params["bootstrap_time"] is not None
    if prepare_until is not None and len(plan.new.members) > 1 and not has_bootstrap_time:
        raise click.UsageError("give all members the same --bootstrap-time, or they will refuse each other")


def _read_with_retries(ensemble: Ensemble) -> None:
    """Read the ensemble's files, which a running ZooKeeper may be changing."""
    for _ in range(READ_ATTEMPTS - 1):
        with suppress(*DATA_ERRORS):
            ensemble.read()
            return
    ensemble.read()


def _require_majority(ensemble: Ensemble, *, force: bool) -> None:
    problem = ensemble.missing_majority()
    if problem:
        _refuse_unless_forced(problem, force=force)


def _require_stopped(plan: BootstrapPlan, ensemble: Ensemble, *, force: bool) -> None:
    own_ports = {Address.parse(address).port for address in plan.new.members.values() if address}
    evidence = next(find_running_signs(ensemble, own_ports), None)
    if evidence:
        problem = f"ZooKeeper still runs ({evidence}): stop all its servers, then migrate again"
        _refuse_unless_forced(problem, force=force)


def _refuse_unless_forced(problem: str, *, force: bool) -> None:
    """Raise `BootstrapError` for a problem; with `force`, print a warning instead."""
    if not force:
        raise BootstrapError(f"{printable(problem)}. For a rehearsal, or to accept a loss of writes, add --force")
    remedy = "Restart all clients before they use the new cluster, which may not know their locks"
    click.echo(f"Warning: {printable(problem)}. {remedy}", err=True)


def _prepare(plan: BootstrapPlan, ensemble: Ensemble, stop_file: Path) -> None:
    """Run all checks that are possible while ZooKeeper runs, then follow its logs until `stop_file` exists."""
    found = ensemble.newest.found
    _check_conversion(plan, found)
    for server in ensemble.servers:  # any server may be the newest after the stop
        cache_results(server.found.tree)
    gc.freeze()  # a collection that scans the trees would lengthen the downtime
    click.echo(f"prepared up to ZooKeeper's zxid {found.zxid:#x}: stop ZooKeeper, then create {stop_file}", err=True)

    last_read_at = time.monotonic()
    while not stop_file.exists():
        time.sleep(POLL_SECONDS)
        if time.monotonic() > last_read_at + FOLLOW_SECONDS:
            # A copy that is being updated may be inconsistent for a while. The final read reports a lasting error.
            with suppress(*DATA_ERRORS):
                ensemble.read()
            last_read_at = time.monotonic()
    has_last_read_failed = not ensemble.servers
    if has_last_read_failed:
        _read_with_retries(ensemble)


def _check_conversion(plan: BootstrapPlan, found: LoadedTree) -> None:
    """Do a trial conversion to raise its errors early. The result is discarded."""
    machine, _ = convert(found.tree, found.zxid, b"")
    plan.check(machine)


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
    summary = _format_summary(found, machine, digest_matches=found.recorded_digest == digest)
    click.echo(summary, err=plan.as_json)

    plan.create_member(machine, log_end, command_line, verifies=verifies)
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


def _format_summary(found: LoadedTree, machine: Machine, *, digest_matches: bool) -> str:
    source = quantity(found.transactions, "transaction")
    if found.snapshot is not None:
        source = f"{found.snapshot} and {source} after it"

    data_bytes = sum(len(znode.data or b"") for znode in machine.znodes.values())
    tree = f"{len(machine.znodes):,} znodes with {data_bytes:,} bytes"
    if digest_matches:
        tree += "; ZooKeeper's digest of it is the same"

    sessions = len(machine.leases.imported)
    continuing = quantity(sessions, "session continues", "sessions continue")
    return f"read {source}, up to ZooKeeper's zxid {found.zxid:#x}: {tree}; {continuing}"
