"""`coord lease` and `coord session`: list leases and sessions, and revoke any of them."""

import json
from collections.abc import Sequence
from functools import partial
from typing import Any, Final, Literal

import click

from coord.admin import Admin
from coord.cli.common.chroot import within_chroot
from coord.cli.common.cluster import ClusterOptions, cluster_options, json_option
from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.common.formatting import duration
from coord.cli.common.parameters import Parsed
from coord.cli.common.tables import PlainTable
from coord.cli.common.unfiltered import HIDDEN_BY_ACLS, read_unfiltered
from coord.cli.common.znode_documents import format_id
from coord_client import Client, LeaseInfo
from coord_protocol.errors import NoLease

Kind = Literal["lease", "session"]

_MAX_ID: Final = 2**63 - 1


def parse_id(text: str) -> int:
    """Parse the id of a lease or session, in hexadecimal as commands and logs print it, or in decimal.

    The id of a session that was imported from ZooKeeper may be negative, and is then printed as an unsigned number.

    >>> parse_id("0x1A"), parse_id("26"), parse_id("-0x1a"), parse_id(format_id(-26))
    (26, 26, -26, -26)
    """
    try:
        number = int(text, 16 if text.lower().startswith(("0x", "-0x")) else 10)
    except ValueError:
        number = 0  # rejected below
    if _MAX_ID < number < 2**64:
        number -= 2**64
    if not 0 < abs(number) <= _MAX_ID:
        raise ValueError(f"{text!r} is not an id: expected a hexadecimal number like 0x1a2b, or a decimal one")
    return number


id_argument = click.argument("lease_id", type=Parsed("ID", parse_id), metavar="ID")


@click.group()
def lease() -> None:
    """List and show leases, and revoke any of them.

    Requires coord servers, because ZooKeeper has no leases. If --servers has a ROOT, only znodes below it are shown.
    """


@lease.command(name="list")
@json_option
@cluster_options
def list_leases(cluster: ClusterOptions, *, as_json: bool) -> None:
    """List all leases, the oldest first."""
    _read_and_print_all(cluster, "lease", as_json=as_json)


@lease.command()
@id_argument
@json_option
@cluster_options
def show(cluster: ClusterOptions, *, lease_id: int, as_json: bool) -> None:
    """Show all details of a lease or session, and the znodes that are deleted when it ends.

    Exits with 1 if there is no lease or session with this id.
    """
    look_up = partial(_look_up, lease_id=lease_id, with_znodes=True)
    info = cluster.read(lambda client: read_unfiltered(client, look_up, lambda info: info.is_filtered), is_list=True)
    if info.is_filtered:
        click.echo(HIDDEN_BY_ACLS, err=True)
    _apply_chroot([info], cluster.chroot)
    if as_json:
        click.echo(json.dumps(_build_document(info)))
        return

    table = PlainTable("field", "value")
    table.add_row("id", format_id(info.lease_id))
    table.add_row("kind", info.kind)
    table.add_row("name", info.name)
    if info.application:
        table.add_row("application", info.application)
    if info.address:
        table.add_row("address", info.address)
    table.add_row("ttl", duration(info.ttl_ms / 1000))
    table.add_row("remaining", duration(info.remaining_ms / 1000))
    for position, path in enumerate(info.znodes):
        table.add_row("" if position else "znodes", path)
    table.print()


@lease.command()
@id_argument
@cluster_options
def revoke(cluster: ClusterOptions, *, lease_id: int) -> None:
    """Revoke any client's lease, and delete its znodes.

    The holder finds out at its next lease renewal, up to a third of the TTL later. Exits with 1 if there is no such
    lease.

    Requires operator rights. On a server's machine, root and the server's user are operators. Elsewhere, use the
    operator's profile, or set COORD_AUTH=digest:super:PASSWORD and use COORD_PROFILE instead of --profile.
    """
    _revoke(cluster, lease_id, "lease")


@click.group()
def session() -> None:
    """List and show sessions, and revoke any of them.

    Requires coord servers: ZooKeeper has no requests that list or end the sessions of other clients.
    """


@session.command(name="list")
@json_option
@cluster_options
def list_sessions(cluster: ClusterOptions, *, as_json: bool) -> None:
    """List all sessions except the command's own, the oldest first."""
    _read_and_print_all(cluster, "session", as_json=as_json)


session.add_command(show)


@session.command(name="revoke")
@id_argument
@cluster_options
def revoke_session(cluster: ClusterOptions, *, lease_id: int) -> None:
    """Revoke any client's session, and delete its ephemeral znodes.

    The client is told that its session has expired. Exits with 1 if there is no such session.

    Requires operator rights. On a server's machine, root and the server's user are operators. Elsewhere, use the
    operator's profile, or set COORD_AUTH=digest:super:PASSWORD and use COORD_PROFILE instead of --profile.
    """
    _revoke(cluster, lease_id, "session")


def _read_and_print_all(cluster: ClusterOptions, kind: Kind, *, as_json: bool) -> None:
    """Print all leases or all sessions, except the command's own sessions.

    The paths of their znodes are read only for JSON. The table shows only how many znodes each has.
    """
    own_sessions = set()

    async def read(client: Client) -> list[LeaseInfo]:
        own_sessions.add(client.session_id)
        leases = await client.leases.list(kind, with_znodes=as_json)
        return [info for info in leases if info.lease_id not in own_sessions]

    leases = cluster.read(lambda client: read_unfiltered(client, read, _is_any_filtered), is_list=True)
    if _is_any_filtered(leases):
        click.echo(HIDDEN_BY_ACLS, err=True)
    _apply_chroot(leases, cluster.chroot)
    _print_all(leases, kind, as_json=as_json)


def _apply_chroot(leases: Sequence[LeaseInfo], chroot: str) -> None:
    """Replace the paths on the server by the paths that the user can type. Warn if this leaves out a path."""
    outside = 0
    for info in leases:
        visible = within_chroot(info.znodes, chroot)
        outside += len(info.znodes) - len(visible)
        info.znodes = visible
    if outside:
        click.echo(f"warning: znodes outside of {chroot} are left out: {outside}", err=True)


def _is_any_filtered(leases: Sequence[LeaseInfo]) -> bool:
    return any(info.is_filtered for info in leases)


def _print_all(leases: Sequence[LeaseInfo], kind: Kind, *, as_json: bool) -> None:
    if as_json:
        click.echo(json.dumps([_build_document(info) for info in leases]))
    elif not leases:
        click.echo(f"There are no {kind}s.", err=True)
    else:
        _print_table(leases, kind)


def _print_table(leases: Sequence[LeaseInfo], kind: Kind) -> None:
    headings = ["id", "ttl", "remaining", "znodes"]
    if any(info.application for info in leases):
        headings.append("application")
    headings.append("name")
    if kind == "session":  # a lease has no address
        headings.append("address")

    table = PlainTable(*headings, numbers=4)
    for info in leases:
        cells = {
            "id": format_id(info.lease_id),
            "ttl": duration(info.ttl_ms / 1000),
            "remaining": duration(info.remaining_ms / 1000),
            "znodes": str(info.znode_count),
            "application": info.application,
            "name": info.name,
            "address": info.address,
        }
        table.add_row(*(cells[heading] for heading in headings))
    table.print()


def _build_document(info: LeaseInfo) -> dict[str, Any]:
    """Return a lease or session as `--json` prints it.

    The id is a string, because a JavaScript number cannot hold 64 bits.
    """
    return {
        "id": format_id(info.lease_id),
        "kind": info.kind,
        "name": info.name,
        "ttl_ms": info.ttl_ms,
        "remaining_ms": info.remaining_ms,
        "znodes": info.znodes,
        "address": info.address,
        "application": info.application,
    }


async def _look_up(client: Client, lease_id: int, *, with_znodes: bool) -> LeaseInfo:
    """Return a lease or session. Raises `Failure` if it does not exist."""
    try:
        return await client.leases.get(lease_id, with_znodes=with_znodes)
    except NoLease:
        raise Failure(f"{format_id(lease_id)}: no such lease or session", ExitCode.NO) from None


def _revoke(cluster: ClusterOptions, lease_id: int, kind: Kind) -> None:
    """End a lease or session as an operator.

    Raises `Failure` if the id is not of this `kind`, so that a mistyped lease id does not end a session.
    """

    async def end(client: Client) -> None:
        info = await _look_up(client, lease_id, with_znodes=False)
        if info.kind != kind:
            hex_id = format_id(lease_id)
            raise Failure(f"{hex_id} is a {info.kind}: to end it, use coord {info.kind} revoke {hex_id}", ExitCode.NO)
        await Admin(client).revoke_lease(lease_id)

    cluster.write(end)
