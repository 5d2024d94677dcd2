"""`coord backup`: save a cluster while it serves clients."""

import json
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import click

from coord.backup.archive import Archive
from coord.backup.download import BackupResult, back_up
from coord.backup.errors import DATA_ERRORS
from coord.backup.manifest import Manifest
from coord.cli.common.cluster import ClusterOptions, cluster_options, json_option
from coord.cli.common.exit_codes import errors_as_exit_codes
from coord.cli.common.progress import Tally, progress_bar
from coord.cli.znodes.policy import subtrees_of_kind
from coord_protocol.printable import printable


@click.command()
@click.argument("directory", type=click.Path(file_okay=False, path_type=Path))
@click.option("--full", is_flag=True, help="Save the whole state, even if the new log entries would be enough.")
@json_option
@cluster_options
def backup(cluster: ClusterOptions, *, directory: Path, full: bool, as_json: bool) -> None:
    """Save the state of a running cluster in DIRECTORY, from the first server that answers.

    The first backup is the whole state; later backups in the same directory add the new log entries. A backup is
    consistent as of one moment and has all writes that were acknowledged before it began. It is read again and checked
    before it replaces the previous backup, so a failure leaves the previous backup intact. If the server's log does not
    reach back to the last backup, or the log would become larger than the state, the whole state is saved again.

    A backup contains all znodes, whatever their ACLs, and the cluster's secret: protect it like the servers' own data.
    Only operators may make a backup. The server's user and root are operators on the server's machine. Elsewhere, set
    COORD_AUTH=digest:super:PASSWORD.

    Unmerged writes to CRDT subtrees are not saved (see `coord status`).

    Exits with 1 if DIRECTORY contains other files, a backup of another cluster, or a damaged backup.
    """
    tally = Tally()
    with (
        errors_as_exit_codes(*DATA_ERRORS),
        closing(Archive(str(directory))) as archive,
        progress_bar("saving", tally.read),
    ):
        crdt_roots = subtrees_of_kind(cluster, "crdt")
        done = cluster.run(lambda client: back_up(client, archive, is_whole=full, report=tally.update), endless=True)
    for path in map(printable, crdt_roots):
        warning = f"warning: {path} is a CRDT subtree, and its unmerged writes are not in the backup"
        click.echo(f"{warning}: see `coord status`", err=True)
    if as_json:
        saved = "nothing" if not done.size else "new" if done.whole is None else "all"
        click.echo(json.dumps(_document(done.manifest) | {"saved": saved, "saved_bytes": done.size}))
    else:
        click.echo(_summary(done))


def _document(manifest: Manifest) -> dict[str, object]:
    return {
        "cluster": f"{manifest.cluster:016x}",
        "zxid": manifest.end.index,
        "saved_at": _saved_at(manifest),
        "bytes": manifest.size,
        "files": [part.name for part in manifest.parts],
    }


def _saved_at(manifest: Manifest) -> str:
    return datetime.fromtimestamp(manifest.saved_ms / 1000, UTC).isoformat(timespec="seconds")


def _summary(done: BackupResult) -> str:
    manifest = done.manifest
    where = f"cluster {manifest.cluster:016x} up to zxid {manifest.end.index}"
    if not done.size:
        return f"nothing new: {where} was saved before"
    if done.whole is None:
        return f"saved an incremental backup, {done.size:,} bytes: {where}"
    return f"saved a full backup, {done.size:,} bytes ({done.whole.value}): {where}"
