"""`coord set`, `coord put` and `coord create`: write a znode's data, or create a znode."""

import json
import sys
from collections.abc import Awaitable, Callable
from typing import IO, Final, TypeVar

import click

from coord.cli.common.acl_option import acl_option
from coord.cli.common.cluster import ClusterOptions, cluster_options, json_option
from coord.cli.common.lines import print_lines
from coord.cli.common.parameters import VERSION, Duration, TakesNegativeValue
from coord.cli.common.znode_documents import stat_document
from coord.cli.common.znode_paths import path_argument, znode_path
from coord_client import ACL, OPEN_ACL_UNSAFE, Client, Stat
from coord_client._operations.policies import crdt_type
from coord_protocol.errors import NoNode, NotReadOnly
from coord_protocol.paths import parent_of, validate_path
from coord_protocol.requests import ANY_VERSION

T = TypeVar("T")

LONGEST_TTL: Final = 2**40 // 1000  # seconds; servers store the milliseconds in 40 bits


def parse_new_path(text: str) -> str:
    """Parse the path of a znode to create. The name of a sequential znode may be empty, because its number follows."""
    validate_path(f"{text}0" if text.endswith("/") else text)
    return text


file_option = click.option(
    "--file", type=click.File("rb"), help="Read the value from this file; - is stdin, as for VALUE."
)


def _value_of(value: str | None, file: IO[bytes] | None) -> bytes | None:
    """Return the data that the argument VALUE or the option --file gives, or None if neither is given."""
    if value is not None and file is not None:
        raise click.UsageError("give VALUE or --file, not both")
    if value == "-":
        file = sys.stdin.buffer
    if file is None:
        return None if value is None else value.encode(errors="surrogateescape")
    return file.read()


def _required_value(value: str | None, file: IO[bytes] | None) -> bytes:
    data = _value_of(value, file)
    if data is None:
        raise click.UsageError("give a VALUE, - for stdin, or --file")
    return data


def _write(cluster: ClusterOptions, write: Callable[[Client], Awaitable[T]]) -> T:
    """Run `write` at any server, also one without a quorum, because writes to CRDT subtrees need none.

    If a read-only server refuses the write, run it again at a server that has a quorum.
    """

    async def at_any_server(client: Client) -> T | None:
        try:
            return await write(client)
        except NotReadOnly:
            return None

    written = cluster.run(at_any_server, writes=True, read_only=True)
    return cluster.run(write, writes=True) if written is None else written


def _create(cluster: ClusterOptions, create: Callable[[Client], Awaitable[T]]) -> T:
    """Like `_write`. The error for a missing parent names the command's option, not the client's."""

    async def write(client: Client) -> T:
        try:
            return await create(client)
        except NoNode as error:
            raise NoNode(error.path, "give --parents", summary=error.summary) from None

    return _write(cluster, write)


@click.command(name="set", cls=TakesNegativeValue)
@path_argument
@click.argument("value", required=False)
@file_option
@click.option("--version", type=VERSION, help="Write only if the znode has this version; else exit with 1.")
@json_option
@cluster_options
def set_(
    cluster: ClusterOptions, *, path: str, value: str | None, file: IO[bytes] | None, version: int | None, as_json: bool
) -> None:
    """Write a znode's data, and print its new version.

    In a CRDT subtree, a missing znode is created, and no version is printed, because the servers do not agree on one.
    For a CRDT counter, VALUE is added to the count: `coord set PATH +5`, or `coord set PATH -2`. An unwritten counter
    starts at 0.

    Exits with 1 if the znode does not exist, or has another --version.
    """
    data = _required_value(value, file)
    expected = ANY_VERSION if version is None else version

    async def write(client: Client) -> tuple[Stat, bool]:
        if version is not None or await crdt_type(client, path) is None:
            return await client.set(path, data, expected), True
        try:
            return await client.put(path, data, acl=OPEN_ACL_UNSAFE), False  # a CRDT znode gets its parent's ACL
        except NoNode:
            raise NoNode(parent_of(path), "create it first, or write with `coord put --parents`") from None

    stat, has_version = _write(cluster, write)
    if as_json or has_version:
        click.echo(json.dumps({"path": path, **stat_document(stat)}) if as_json else stat.version)


@click.command(cls=TakesNegativeValue)
@click.argument("path", type=znode_path(parse_new_path))
@click.argument("value", required=False)
@file_option
@click.option("-p", "--parents", is_flag=True, help="Also create missing parents.")
@click.option(
    "-s",
    "--sequence",
    is_flag=True,
    help="Append a sequence number, which increases for each sequential znode with the same parent.",
)
@click.option("-e", "--ephemeral", is_flag=True, help="Delete it when the session ends; only in `coord shell`.")
@click.option("--container", is_flag=True, help="Delete it some time after its last child.")
@click.option(
    "--ttl",
    type=Duration(min=0.001, max=LONGEST_TTL),
    help="Delete it if it is not written to for this long.",
)
@acl_option
@json_option
@cluster_options
def create(
    cluster: ClusterOptions,
    *,
    path: str,
    value: str | None,
    file: IO[bytes] | None,
    parents: bool,
    sequence: bool,
    ephemeral: bool,
    container: bool,
    ttl: float | None,
    acl: tuple[ACL, ...],
    as_json: bool,
) -> None:
    """Create a znode, and print its path.

    Exits with 1 if it exists already, or its parent does not.
    """
    if ephemeral and (container or ttl is not None):
        raise click.UsageError("an ephemeral znode ends with its session: give neither --container nor --ttl")
    if ephemeral and cluster.session is None:
        raise click.UsageError(
            "an ephemeral znode would end with this command. Create it in `coord shell`, or hold one while a program "
            "runs with `coord lock`; programs hold one with coord_client, in a session or under a lease"
        )
    if container and (ttl is not None or sequence):
        raise click.UsageError("a container is deleted after its last child: it cannot have a --ttl or be sequential")
    if path.endswith("/") and not sequence:
        path = path.rstrip("/") or "/"
    data = _value_of(value, file) or b""
    created, stat = _create(
        cluster,
        lambda client: client.create(
            path,
            data,
            ephemeral=ephemeral,
            sequence=sequence,
            acl=acl or None,
            make_parents=parents,
            container=container,
            ttl=ttl,
            include_stat=True,
        ),
    )
    print_lines([json.dumps({"path": created, **stat_document(stat)}) if as_json else created])


@click.command(cls=TakesNegativeValue)
@path_argument
@click.argument("value", required=False)
@file_option
@click.option("-p", "--parents", is_flag=True, help="Also create missing parents.")
@acl_option
@json_option
@cluster_options
def put(
    cluster: ClusterOptions,
    *,
    path: str,
    value: str | None,
    file: IO[bytes] | None,
    parents: bool,
    acl: tuple[ACL, ...],
    as_json: bool,
) -> None:
    """Write a znode's data, or create the znode with it. Print its new version, which is 0 for a new znode.

    An existing znode keeps its ACL. Exits with 1 if the parent does not exist.
    """
    data = _required_value(value, file)
    stat = _create(cluster, lambda client: client.put(path, data, acl=acl or None, make_parents=parents))
    click.echo(json.dumps({"path": path, **stat_document(stat)}) if as_json else stat.version)
