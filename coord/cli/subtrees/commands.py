"""`coord export` and `coord import`: save a subtree as JSON, and make a subtree equal to such a file."""

import json
from typing import IO

import click

from coord.cli.common.cluster import ClusterOptions, cluster_options, json_option
from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.common.lines import print_lines
from coord.cli.common.moments import at_option, did_not_exist
from coord.cli.common.progress import Tally, progress_bar
from coord.cli.common.znode_paths import path_argument, znode_path
from coord.cli.subtrees.changes import Difference, find_changes, find_deletions, lines_of
from coord.cli.subtrees.counters import exported_contents, find_counters
from coord.cli.subtrees.crdts import with_crdt_writes
from coord.cli.subtrees.document import Content, Document, format_document, parse_document
from coord.cli.subtrees.reading import StoredZnode, read_moment, read_subtree
from coord.cli.subtrees.writing import check_changes, write_changes
from coord_client import OPEN_ACL_UNSAFE, Client, Moment
from coord_client._operations.policies import crdt_subtrees
from coord_protocol.errors import BadArguments, NoNode
from coord_protocol.paths import parent_of, validate_path
from coord_protocol.policies import DataType

acls_option = click.option("--acls/--no-acls", default=True, show_default=True, help="Whether to copy ACLs.")


@click.command()
@path_argument
@at_option
@acls_option
@cluster_options
def export(cluster: ClusterOptions, *, path: str, at: Moment | None, acls: bool) -> None:
    """Print a subtree as JSON, for version control or for `coord import`.

    The output has one line for each znode, with its data, and with its ACL unless that is world:anyone:cdrwa. Ephemeral
    znodes and /zookeeper are left out. Containers and znodes with a TTL appear as ordinary znodes.

    The output is the state of one moment, with the counters that queues and logs need. On ZooKeeper, the export fails
    if the subtree keeps changing.

    With --at, the output is the state of a past moment. To return to that state, preview the changes, and import them:

    \b
        coord export /config --at 2h > before.json
        coord import before.json --prune --reset-acls --dry-run

    Exits with 1 if the znode does not exist or is ephemeral, or if the history does not reach back to --at. Exits with
    4 if an ACL hides a part of the subtree.
    """
    tally = Tally()

    async def read(client: Client) -> dict[str, StoredZnode]:
        found = await read_moment(client, path, tally, with_acls=acls, at=at)
        if not found:
            raise NoNode(path) if at is None else did_not_exist(path)
        return found

    with progress_bar("reading", tally.read):
        stored = cluster.run(read, is_list=True)
    if stored[path].stat.ephemeral_owner:
        raise Failure(f"{path}: is ephemeral, so it cannot be exported; `coord get` prints its data", ExitCode.NO)
    znodes = {each.removeprefix(path.rstrip("/")) or "/": znode for each, znode in exported_contents(stored).items()}
    document = Document(path, znodes, is_chroot=path == "/" and bool(cluster.chroot))
    click.echo(format_document(document).encode())  # JSON is UTF-8 in every locale
    if len(znodes) < len(stored):
        click.echo(f"note: left out {len(stored) - len(znodes):,} ephemeral znodes", err=True)


@click.command("import")
@click.argument("file", type=click.File("rb"))
@click.argument("path", type=znode_path(), required=False)
@click.option("--dry-run", is_flag=True, help="Show the differences, and change nothing.")
@click.option("--prune", is_flag=True, help="Also delete the znodes that FILE lacks, except ephemeral znodes.")
@acls_option
@click.option("--reset-acls", is_flag=True, help="Give world:anyone:cdrwa to the znodes for which FILE has no ACL.")
@json_option
@cluster_options
def import_(
    cluster: ClusterOptions,
    *,
    file: IO[bytes],
    path: str | None,
    dry_run: bool,
    prune: bool,
    acls: bool,
    reset_acls: bool,
    as_json: bool,
) -> None:
    """Create and change znodes until a subtree is equal to FILE, and print each change.

    FILE is the output of `coord export`; - is stdin. PATH is the root of the subtree, by default the exported path.
    Its missing parents are created. A znode that is equal already is not written, so its watches do not fire.

    If FILE has no ACL for a znode, an existing znode keeps its ACL, and a new znode gets --default-acl. With
    --reset-acls, both get the open ACL that they had in the export. Do not combine it with a file from --no-acls.

    Changed ACLs are written first, or last if they only forbid writes. All other changes are one transaction, unless
    they have more than about 0.5 MB. If a larger import is interrupted, run it again.

    To copy CRDT znodes, set their policy on the target first. They are written one by one, after the transaction.

    Queues and logs continue with their order. If that is impossible, the import exits with 1 and changes nothing.

    Exits with 2 if FILE is invalid, and with 1 if another client changes one of the znodes meanwhile.
    """
    if reset_acls and not acls:
        raise click.UsageError("give --reset-acls or --no-acls, not both")
    root, wanted = _read_file(file, path, cluster.chroot, with_acls=acls)
    if reset_acls:
        wanted = {each: content._replace(acl=content.acl or OPEN_ACL_UNSAFE) for each, content in wanted.items()}
    reading, writing = Tally(), Tally()

    async def compare(client: Client) -> tuple[dict[str, StoredZnode], dict[str, DataType], bool]:
        found = await read_subtree(client, root, reading, with_acls=any(each.acl for each in wanted.values()))
        return found, await crdt_subtrees(client, root), client.session.has_extensions

    with progress_bar("comparing", reading.read):
        stored, types, is_coord = cluster.run(compare, is_list=True)
    counters = find_counters(stored, wanted, prunes=prune, can_raise=is_coord)
    deletions = find_deletions(stored, wanted)
    changes = find_changes(stored, wanted, counters) + (deletions if prune else [])
    changes = list(with_crdt_writes(changes, wanted, types))
    if changes:
        cluster.run(lambda client: check_changes(client, changes), is_list=True)
    if changes and not dry_run:
        with progress_bar("writing", writing.read):
            _write(cluster, changes, writing, missing_root=None if stored else root)
    if as_json:
        click.echo(json.dumps([{"action": change.action, "path": change.path} for change in changes]))
    else:
        print_lines(line for change in changes for line in lines_of(change, with_details=dry_run))
    if deletions and not prune:
        click.echo(f"note: {len(deletions):,} znodes are not in the file; --prune deletes them", err=True)


def _read_file(file: IO[bytes], path: str | None, chroot: str, *, with_acls: bool) -> tuple[str, dict[str, Content]]:
    """Return the root of the subtree, and the file's znodes by their paths in the cluster."""
    name = getattr(file, "name", "stdin")
    try:
        document = parse_document(file.read())
        root, wanted = path or document.path, {}
        for relative, content in document.znodes.items():
            full = root if relative == "/" else root.rstrip("/") + relative
            validate_path(full)  # it may have become too long
            wanted[full] = content if with_acls else content._replace(acl=None)
    except (ValueError, BadArguments) as error:
        message = f"{name}: {error}; `coord export` shows the form of this file"
        raise Failure(message, ExitCode.USAGE) from None
    if document.is_chroot and not (path or chroot):  # --prune would delete the data of all other applications
        message = f"{name}: was exported from a chroot, and would be imported into the cluster's root; give PATH"
        raise Failure(message, ExitCode.USAGE)
    return root, wanted


def _write(cluster: ClusterOptions, changes: list[Difference], tally: Tally, *, missing_root: str | None) -> None:
    """Write the changes. An error says how many of them were written."""

    async def write(client: Client) -> None:
        if missing_root not in (None, "/"):  # the parent of a chroot has no path
            await client.ensure_path(parent_of(missing_root))
        await write_changes(client, changes, tally)

    try:
        cluster.run(write, is_list=True)
    except Failure as error:
        remedy = "`coord import --dry-run` shows what is left"
        message = f"{error.message}\n{tally.done:,} of {len(changes):,} changes are known to be written; {remedy}"
        if any(change.old and change.new_acl for change in changes):
            message += "\nchanged ACLs are written first, so they may already apply"
        if error.exit_code == ExitCode.NOT_PERMITTED and any(change.new_acl for change in changes):
            message += "\nthe ACLs in the file also apply to this import: use credentials that they allow to write"
        raise Failure(message, error.exit_code) from None
