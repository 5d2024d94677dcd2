"""`coord ls`: list znodes."""

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from functools import partial
from typing import Final

import click

from coord.admin import Admin
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.cluster_options import cluster_options
from coord.cli.common.formatting import duration
from coord.cli.common.lines import print_lines, print_rows
from coord.cli.common.parameters import json_option
from coord.cli.common.tables import PlainTable
from coord.cli.common.time_options import TypedMoment, at_option, resolve_moment
from coord.cli.common.znode_documents import data_document, format_id, format_local_time, stat_document
from coord.cli.common.znode_paths import znode_path
from coord.cli.znodes.children import Child, read_past_children, read_present_children
from coord_client import Client
from coord_client._runtime.concurrency import for_each
from coord_protocol.default_flags import strip_default_flags
from coord_protocol.errors import NoAuth, NoNode
from coord_protocol.paths import join
from coord_protocol.printable import printable

MAX_DEPTH: Final = 100  # levels of --tree; a deeper tree is unreadable, and Python's recursion depth is limited
DEFAULT_MAX_ZNODES: Final = 1000  # znodes of --tree
NOT_PERMITTED: Final = -1
"""Value of `Branch.hidden`, also in the output of `--json`, if the ACL forbids listing the znode's children."""

_CONTROL_CHARACTERS: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029]+")


@click.command()
@click.argument("path", type=znode_path(), default="/")
@click.option(
    "-l", "--long", "is_long", is_flag=True, help="Also show version, size, children, owner or TTL, and time of change."
)
@click.option("--data", "with_data", is_flag=True, help="Also print the data of each child, after a tab.")
@click.option("--tree", is_flag=True, help="Draw the znode and its descendants, level by level until --max is reached.")
@click.option("--depth", type=click.IntRange(1, MAX_DEPTH), help="With --tree: number of levels below PATH to show.")
@click.option(
    "-n", "--max", "max_znodes", type=click.IntRange(min=1),
    help=f"With --tree: maximum number of znodes to show; the rest are counted.  [default: {DEFAULT_MAX_ZNODES}]",
)  # fmt: skip
@at_option
@json_option
@cluster_options
def ls(
    cluster: ClusterOptions,
    *,
    path: str,
    is_long: bool,
    with_data: bool,
    tree: bool,
    depth: int | None,
    max_znodes: int | None,
    at: TypedMoment | None,
    as_json: bool,
) -> None:
    """List the children of a znode, one per line, sorted by name. With --tree, draw all its descendants.

    --data prints each value in one line: without its final newline, and with escapes such as `\\n` for control
    characters and binary data. Add --json for the exact bytes. If an ACL hides a child's data, the line has only the
    name, and `data` is null in JSON. A long list is read in several requests, so it may mix older and newer values.

    Exits with 1 if the znode does not exist. With --at, --long and --data read the whole subtree.
    """
    if tree and (is_long or with_data or at is not None):
        raise click.UsageError("--tree shows only the current names, and excludes --long, --data and --at")
    if not tree and (depth or max_znodes):
        raise click.UsageError("--depth and --max need --tree")
    read = partial(cluster.read, is_list=True, path=path if at is None else None)

    async def read_names(client: Client) -> list[str]:
        if at is None:
            return await client.get_children(path, in_pages=True)
        moment = await resolve_moment(client, path, "--at", at)
        return await Admin(client).history.children(path, at=moment)

    async def read_details(client: Client) -> list[Child]:
        if at is None:
            return await read_present_children(client, path, with_stats=is_long, with_data=with_data)
        return await read_past_children(client, path, at, with_data=with_data)

    if tree:
        root = read(lambda client: read_tree(client, path, depth or MAX_DEPTH, max_znodes or DEFAULT_MAX_ZNODES))
        print_lines([json.dumps(asdict(root))] if as_json else [root.path, *_draw_branch(root, "")])
        return

    if not is_long and not with_data:
        names = sorted(read(read_names))
        print_lines([json.dumps(names)] if as_json else names)
        return

    children = read(read_details)
    if as_json:
        click.echo(json.dumps([_build_document(child, is_long=is_long, with_data=with_data) for child in children]))
    elif is_long:
        _build_table(children, with_data=with_data).print()
    else:
        print_rows([name] if data is None else [name, _format_value(data)] for name, data, _, _ in children)
    if with_data and (hidden := sum(child.data is None for child in children)):
        click.echo(f"warning: ACLs hide the data of {hidden:,} of {len(children):,} children", err=True)


def _format_value(data: bytes) -> str:
    r"""Return a child's data in one line. Backslashes stay as they are, so that JSON remains valid.

    >>> print(_format_value(b"one\ttwo\n\x1b[2J\xff\n"))
    one\ttwo\n\x1b[2J\xff
    """
    text = strip_default_flags(data).removesuffix(b"\n").decode(errors="backslashreplace")
    return _CONTROL_CHARACTERS.sub(lambda found: printable(found[0]), text)


def _build_document(child: Child, *, is_long: bool, with_data: bool) -> dict[str, object]:
    document: dict[str, object] = {"name": child.name}
    if with_data:
        document |= {"data": None} if child.data is None else data_document(child.data)
    if is_long and child.stat is not None:
        document |= stat_document(child.stat, child.ttl_ms)
    return document


def _build_table(children: list[Child], *, with_data: bool) -> PlainTable:
    last_columns = ["name", "data"] if with_data else ["name"]
    table = PlainTable("version", "bytes", "children", "owner", "modified", *last_columns, numbers=3)
    for name, data, stat, ttl_ms in children:
        last_cells = [name, _format_value(data or b"")] if with_data else [name]
        if stat is None:
            table.add_row("?", "?", "?", "?", "(not permitted)", *last_cells)
            continue
        owner = format_id(stat.ephemeral_owner) if stat.ephemeral_owner else "-"
        if ttl_ms is not None:
            owner = f"ttl={duration(ttl_ms / 1000)}".replace(" ", "")  # scripts split the line at spaces
        numbers = (str(stat.version), str(stat.data_length), str(stat.num_children))
        table.add_row(*numbers, owner, format_local_time(stat.mtime), *last_cells)
    return table


@dataclass(slots=True)
class Branch:
    """A znode and the children that were found below it."""

    name: str
    path: str
    children: list[Branch] = field(default_factory=list)
    hidden: int = 0
    """Number of children that are not shown, because of --depth or --max; or `NOT_PERMITTED`."""


async def read_tree(client: Client, path: str, depth: int, max_znodes: int) -> Branch:
    """Return the tree below `path`. Raises `NoNode` if `path` does not exist.

    The result has at most `depth` levels below `path`, and at most `max_znodes` znodes. The children of a znode are
    requested only if some of them will be shown. Otherwise their number is taken from the znode's `Stat`.
    """
    stat = await client.exists(path)
    if stat is None:
        raise NoNode(path)

    # All children of a branch count as hidden until `_add_children` has read them.
    root = Branch(path, path, hidden=stat.num_children)
    level = [root]
    znodes_left = max_znodes - 1
    for _ in range(depth):
        # Divide the remaining budget among this level's branches, in order.
        shares = []  # each branch, and how many of its children to show
        for branch in level:
            share = min(branch.hidden, znodes_left)
            if share > 0:
                shares.append((branch, share))
                znodes_left -= share
        await for_each(shares, lambda branch_and_share: _add_children(client, *branch_and_share))

        level = [child for branch in level for child in branch.children]
        await for_each(level, partial(_count_children, client))
    return root


async def _add_children(client: Client, branch: Branch, max_znodes: int) -> None:
    names = []
    try:
        with suppress(NoNode):
            names = sorted(await client.get_children(branch.path, in_pages=True))
    except NoAuth:  # older ZooKeepers return the `Stat` without checking the ACL, so the refusal comes here
        branch.hidden = NOT_PERMITTED
        return
    branch.children = [Branch(name, join(branch.path, name)) for name in names[:max_znodes]]
    branch.hidden = len(names) - len(branch.children)


async def _count_children(client: Client, branch: Branch) -> None:
    try:
        stat = await client.exists(branch.path)
        branch.hidden = 0 if stat is None else stat.num_children
    except NoAuth:
        branch.hidden = NOT_PERMITTED


def _draw_branch(branch: Branch, indent: str) -> Iterator[str]:
    """Yield the lines that draw the descendants of `branch`, each beginning with `indent`."""
    has_final_note = branch.hidden != 0
    for child in branch.children:
        is_last_line = child is branch.children[-1] and not has_final_note
        if is_last_line:
            yield f"{indent}└── {child.name}"
            yield from _draw_branch(child, indent + "    ")
        else:
            yield f"{indent}├── {child.name}"
            yield from _draw_branch(child, indent + "│   ")

    if branch.hidden == NOT_PERMITTED:
        yield f"{indent}└── (not permitted)"
    elif has_final_note:
        yield f"{indent}└── … {branch.hidden} more"
