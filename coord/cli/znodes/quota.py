"""`coord quota`: set, list and clear the limits of subtrees.

A quota is stored in the same system znodes as zkCli uses; see `coord.core.state.znodes.quotas`.
"""

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Final

import click

from coord.admin.quotas import QUEUE_MAY_STALL, QuotaListing, advise_on_overhead, read_quotas
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.cluster_options import cluster_options
from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.common.parameters import ByteSize, json_option
from coord.cli.common.tables import PlainTable
from coord.cli.common.unfiltered import HIDDEN_BY_ACLS, read_unfiltered
from coord.cli.common.work import or_as_operator
from coord.cli.common.znode_paths import path_argument
from coord.core.state.znodes import sizes
from coord.core.state.znodes.quotas import LIMITS, MAX_LIMIT, QUOTA_PATH, STATS, QuotaUse, parse_quota
from coord_client import OPEN_ACL_UNSAFE, Client, Create, Delete, Op, Set
from coord_protocol.errors import BadVersion, ExtensionUnavailable, NoAuth, NodeExists, NoNode, NotEmpty
from coord_protocol.paths import parent_of
from coord_protocol.policies import require_short_subtree
from coord_protocol.printable import printable

LIMIT: Final = click.IntRange(0, MAX_LIMIT)
SIZE: Final = ByteSize(0, LIMIT.max)
COLUMNS: Final = (
    "path",
    "percent",
    "znodes",
    "warn_znodes",
    "max_znodes",
    "bytes",
    "warn_bytes",
    "max_bytes",
    "overhead",
    "max_overhead",
)
LIMIT_NAMES: Final = "warn_znodes", "warn_bytes", "max_znodes", "max_bytes"  # in the order of the fields of `Quota`
NO_LIMIT: Final = -1  # ZooKeeper's value for a limit that is not set
NO_USAGE: Final = b"count=0,bytes=0"  # data of a new stats znode, which the server replaces
SYSTEM_ACL: Final = OPEN_ACL_UNSAFE  # with this ACL, a system znode inherits the ACL of its parent


@click.group()
def quota() -> None:
    """Limit the number of znodes in a subtree, including its root, and the total size of their data.

    A quota with --max-znodes or --max-bytes also limits the memory for the subtree's paths, ACLs and znode records.
    That limit is 1 MiB, plus --max-bytes, plus 2 KiB times --max-znodes.

    Only clients with ADMIN permission on the subtree may change its quota. If the system znodes are closed, only
    operators may. ZooKeeper servers enforce a maximum only with enforceQuota.
    """


@quota.command(name="set")
@path_argument
@click.option("--max-znodes", type=LIMIT, metavar="N", help="Maximum number of znodes; further creates are refused.")
@click.option("--max-bytes", type=SIZE, metavar="SIZE", help="Maximum size of the data; writes beyond it are refused.")
@click.option("--warn-znodes", type=LIMIT, metavar="N", help="Log a warning above this number of znodes.")
@click.option("--warn-bytes", type=SIZE, metavar="SIZE", help="Log a warning above this size of the data.")
@click.option("--replace", is_flag=True, help="Remove the limits that are not given.")
@cluster_options
def set_(cluster: ClusterOptions, *, path: str, replace: bool, **limits: int | None) -> None:
    """Set limits of the quota of PATH, and keep its other limits. Exits with 1 if PATH does not exist.

    If long ACLs could fill the quota so that a queue cannot drain, a warning names the --max-bytes that it needs.
    """
    directory = _get_quota_directory(cluster, path)
    given = {name: limit for name, limit in limits.items() if limit is not None}
    if not given:
        raise click.UsageError("give a limit, such as --max-znodes 1000; `coord quota clear` removes a quota")

    async def write(client: Client) -> None:
        if await client.exists(path) is None:
            raise NoNode(path)
        if client.session.has_extensions:
            require_short_subtree(client.session.chroot.to_server(path), path)
        with _explaining_no_auth(path):
            await client.ensure_path(directory, acl=SYSTEM_ACL)
            while True:  # until the command's timeout
                with suppress(BadVersion, NodeExists):  # another client has changed the quota since it was read
                    await _write_limits(client, directory, given, keeps_others=not replace)
                    break

        with suppress(ExtensionUnavailable):  # ZooKeeper does not limit the overhead
            for use in (await read_quotas(client, path)).quotas:
                if use.path == path and (command := await advise_on_overhead(client, use)):
                    click.echo(printable(f"warning: {QUEUE_MAY_STALL}; run `{command}`"), err=True)

    cluster.write(or_as_operator(write))


@quota.command(name="list")
@json_option
@cluster_options
def list_(cluster: ClusterOptions, *, as_json: bool) -> None:
    """List the subtrees that have a quota, with their usage and their limits.

    `overhead` is the memory for paths, ACLs and znode records. `percent` is the usage of the limit that is closest to
    being reached. With an application's profile, the list shows the quotas that apply to that application's subtree.
    Paths always begin at the cluster's root.
    """

    async def read(client: Client) -> QuotaListing:
        with suppress(ExtensionUnavailable):
            return await read_quotas(client)
        _refuse_chroot(cluster)
        return await _read_from_zookeeper(client)

    listing = cluster.read(lambda client: read_unfiltered(client, read, lambda found: found.is_filtered), is_list=True)
    rows = [(use.path, _list_column_values(use)) for use in listing.quotas]
    if as_json:
        click.echo(json.dumps([dict(zip(COLUMNS, (path, *numbers), strict=True)) for path, numbers in rows]))
    elif rows:
        table = PlainTable(*(column.replace("_", " ") for column in COLUMNS))
        for path, numbers in rows:
            table.add_row(path, *("-" if number is None else f"{number:,}" for number in numbers))
        table.print()
    if listing.is_filtered:
        click.echo(HIDDEN_BY_ACLS, err=True)


@quota.command()
@path_argument
@cluster_options
def clear(cluster: ClusterOptions, *, path: str) -> None:
    """Remove the quota of PATH; quotas below it remain. Exits with 1 if it has none."""
    directory = _get_quota_directory(cluster, path)

    async def remove(client: Client) -> None:
        znodes = [directory + name for name in (LIMITS, STATS) if await client.exists(directory + name)]
        if not znodes:
            raise Failure(f"{path}: has no quota of its own; see `coord quota list`", ExitCode.NO)
        with _explaining_no_auth(path):
            await client.transaction(*(Delete(znode) for znode in znodes))

        # Delete the directories that have become empty.
        current = directory
        with suppress(NotEmpty, NoNode, NoAuth):
            while current != QUOTA_PATH:
                await client.delete(current)
                current = parent_of(current)

    cluster.write(or_as_operator(remove))


def format_limits(
    *, warn_znodes: int = NO_LIMIT, warn_bytes: int = NO_LIMIT, max_znodes: int = NO_LIMIT, max_bytes: int = NO_LIMIT
) -> bytes:
    """Return the data of a limits znode, as zkCli writes it."""
    return f"count={warn_znodes},bytes={warn_bytes}=;byteHardLimit={max_bytes};countHardLimit={max_znodes}".encode()


async def _write_limits(client: Client, directory: str, limits: Mapping[str, int], *, keeps_others: bool) -> None:
    """Write arguments of `format_limits` to a quota. Raises `BadVersion` or `NodeExists` after a concurrent change."""
    limits_path = directory + LIMITS
    changes: list[Op] = []
    if await client.exists(limits_path) is None:
        changes.append(Create(limits_path, format_limits(**limits), acl=SYSTEM_ACL))
    elif keeps_others:
        data, stat = await client.get(limits_path)
        earlier = dict(zip(LIMIT_NAMES, parse_quota(data), strict=True))
        changes.append(Set(limits_path, format_limits(**{**earlier, **limits}), version=stat.version))
    else:
        changes.append(Set(limits_path, format_limits(**limits)))

    if await client.exists(directory + STATS) is None:
        changes.append(Create(directory + STATS, NO_USAGE, acl=SYSTEM_ACL))
    await client.transaction(*changes)


def _refuse_chroot(cluster: ClusterOptions) -> None:
    if cluster.chroot:
        remedy = f"use the operator's profile, or --servers without a ROOT, and a whole path such as {cluster.chroot}"
        raise click.UsageError(f"quotas belong to the whole cluster: {remedy}")


def _get_quota_directory(cluster: ClusterOptions, path: str) -> str:
    """Return the parent of the two znodes that hold the quota of `path`."""
    _refuse_chroot(cluster)
    names = [f"/{name}" for name in path.split("/")[1:]]
    if names[0] in ("/", "/zookeeper") or LIMITS in names or STATS in names:
        raise Failure(f"{path} cannot have a quota: name the subtree of an application", ExitCode.USAGE)
    return QUOTA_PATH + path


@contextmanager
def _explaining_no_auth(path: str) -> Iterator[None]:
    """Replace a `NoAuth` for a system znode by a `NoAuth` that names the subtree and the permission that is needed."""
    try:
        yield
    except NoAuth:
        needs = "a change of its quota requires ADMIN permission, and operator rights if the system znodes are closed"
        raise NoAuth(path, needs) from None


def _list_column_values(use: QuotaUse) -> list[int | None]:
    """Return a quota's values for the `COLUMNS` after the path.

    None means that a limit is not set, or that the server does not count the usage.
    """
    quota = use.quota
    used = use.used
    percent = int(100 * use.fraction) if quota.is_hard and used.znodes >= 0 else NO_LIMIT
    max_overhead = quota.max_overhead_bytes if quota.is_hard and used.overhead_bytes >= 0 else NO_LIMIT
    numbers = (
        percent,
        used.znodes,
        quota.znodes,
        quota.hard_znodes,
        used.data_bytes,
        quota.data_bytes,
        quota.hard_data_bytes,
        used.overhead_bytes,
        max_overhead,
    )
    return [None if number < 0 else number for number in numbers]


async def _read_from_zookeeper(client: Client) -> QuotaListing:
    """Read the quotas from the system znodes. Usage that ZooKeeper does not count, such as the overhead, is -1."""
    quotas = []
    is_filtered = False
    directories = [QUOTA_PATH]
    while directories:
        directory = directories.pop()
        try:
            names = {f"/{name}" for name in await client.get_children(directory)}
            directories += [directory + name for name in names - {LIMITS, STATS}]
            if LIMITS not in names or directory == QUOTA_PATH:
                continue  # this directory only leads to deeper quotas
            limits_data, _ = await client.get(directory + LIMITS)
            stats_data = None
            if STATS in names:
                stats_data, _ = await client.get(directory + STATS)
        except NoNode:
            continue  # the quota was deleted during the walk
        except NoAuth:
            is_filtered = True
            continue

        limits = parse_quota(limits_data)
        stats = parse_quota(stats_data)
        used = sizes.Size(stats.znodes, stats.data_bytes, overhead_bytes=-1)
        quotas.append(QuotaUse(directory.removeprefix(QUOTA_PATH), limits, used))
    return QuotaListing(sorted(quotas), is_filtered)
