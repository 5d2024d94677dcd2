"""`coord rm`: delete znodes, and whole subtrees from the leaves up."""

import json
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import click

from coord.cli.common.cluster import ClusterOptions, cluster_options, json_option
from coord.cli.common.concurrency import for_each
from coord.cli.common.znode_paths import znode_path
from coord_client import Client, Delete
from coord_client.transaction import Op
from coord_protocol.errors import NoNode, NotEmpty
from coord_protocol.paths import join
from coord_protocol.requests import ANY_VERSION

BATCH: Final = 500  # deletes per transaction
BATCH_BYTES: Final = 256 * 1024  # bytes of paths per transaction, well below the largest request that servers accept
MAX_ATTEMPTS: Final = 10  # attempts to delete a subtree in which other clients create or delete znodes meanwhile


@click.command()
@click.argument("paths", type=znode_path(), nargs=-1, required=True, metavar="PATH…")
@click.option(
    "-r", "--recursive", is_flag=True, help="Also delete everything below; asks for confirmation on a terminal."
)
@click.option("-y", "--yes", is_flag=True, help="Do not ask; required for -r without a terminal.")
@click.option("-f", "--force", is_flag=True, help="Ignore znodes that do not exist.")
@click.option(
    "--version", type=click.IntRange(min=0), help="Delete only if the znode has this version; else exit with 1."
)
@json_option
@cluster_options
def rm(
    cluster: ClusterOptions,
    *,
    paths: tuple[str, ...],
    recursive: bool,
    yes: bool,
    force: bool,
    version: int | None,
    as_json: bool,
) -> None:
    """Delete znodes.

    A subtree is deleted from the leaves up, in transactions of up to 500 deletes: if the command is interrupted, the
    remaining znodes still have their parents. Exits with 1 if a znode does not exist, is not empty, or has another
    --version.
    """
    if recursive and version is not None:
        raise click.UsageError("--version is for a single znode, not for -r")
    if "/" in paths:
        raise click.UsageError("the root cannot be removed; name what is below it")
    if recursive and not yes:
        _confirm(cluster, paths)
    removed: list[str] = []

    async def remove(client: Client) -> None:
        for path in paths:
            try:
                if recursive:
                    await remove_subtree(client, path, removed)
                else:
                    await client.delete(path, ANY_VERSION if version is None else version)
                    removed.append(path)
            except NoNode:
                if not force:
                    raise

    try:
        # Deleting a subtree has no timeout.
        cluster.run(remove, writes=True, endless=recursive)
    finally:
        if as_json:
            click.echo(json.dumps({"removed": removed}))


def _confirm(cluster: ClusterOptions, paths: Sequence[str]) -> None:
    """Count the znodes below `paths`, and ask the user to confirm their deletion.

    The user may take long to answer, so the session that deletes is opened only afterwards.
    """
    if not sys.stdin.isatty():
        raise click.UsageError("-r requires --yes without a terminal")

    async def count(client: Client) -> int:
        total = 0
        for path in paths:
            try:
                total += 1 + await client.count_descendants(path)
            except NoNode:
                continue
        return total

    click.confirm(f"Remove {cluster.run(count):,} znodes?", abort=True, err=True)


async def remove_subtree(client: Client, path: str, removed: list[str]) -> None:
    """Delete `path` and all its descendants, and append the deleted paths to `removed`.

    Other clients may change the subtree meanwhile. Raises `NoNode` if `path` does not exist at the start, and
    `NotEmpty` if the subtree has changed during each of `MAX_ATTEMPTS` attempts.
    """
    found = await _subtree(client, path)
    for _ in range(MAX_ATTEMPTS):
        try:
            for batch in _batches(reversed(found)):
                deletes: list[Op] = [Delete(each) for each in batch]
                await client.multi(deletes)
                removed += batch
            return
        except (NoNode, NotEmpty):  # another client created or deleted znodes: list them again
            try:
                found = await _subtree(client, path)
            except NoNode:
                return
    raise NotEmpty(path, "others keep creating below it")


async def _subtree(client: Client, path: str) -> list[str]:
    """Return `path` and all its descendants, parents before children. Raises `NoNode` if `path` does not exist."""
    found = [path]
    level = {path: await client.list_children(path)}

    async def list_children(each: str) -> None:
        try:
            below[each] = await client.list_children(each)
        except NoNode:
            below[each] = []

    while level:
        names = [join(parent, name) for parent, children in level.items() for name in children]
        found += names
        below: dict[str, list[str]] = {}
        await for_each(names, list_children)
        level = below
    return found


def _batches(paths: Iterable[str]) -> Iterator[list[str]]:
    """Group the paths into lists that each fit into one transaction."""
    batch: list[str] = []
    size = 0
    for path in paths:
        if batch and (len(batch) == BATCH or size + len(path.encode()) > BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(path)
        size += len(path.encode())
    if batch:
        yield batch
