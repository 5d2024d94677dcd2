"""`coord init`: write the settings, certificates and secrets of a secure cluster."""

import secrets
import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path

import click

from coord.cli.common.exit_codes import errors_as_exit_codes
from coord.cli.common.parameters import Parsed
from coord.cli.setup.certificates import Authority
from coord.cli.setup.folder import (
    CLIENTS_CA,
    PROFILE,
    Files,
    client_files,
    create_folder,
    folder_option,
    load_authority,
    locked,
    operator_profile,
    profile_file,
    read_operator_profile,
    refuse_existing,
    replace_file,
    toml,
)
from coord.cli.setup.hosts import HOSTS, HTTP_OFFSET, PEER_OFFSET, Hosts, parse_alias, parse_member, peer_address
from coord.core.raft.membership import MAX_MEMBER_ID
from coord.core.state.znodes.acl import digest_of
from coord.server.configuration.settings import DEFAULT_CLIENT_ADDRESS
from coord_protocol.address import Address


@click.command()
@click.argument(
    "hosts", type=Parsed("HOST", parse_member), nargs=-1, required=True,
    metavar="HOST[:PORT]…",
)  # fmt: skip
@folder_option
@click.option(
    "--alias", "aliases", type=Parsed("HOST", parse_alias), multiple=True,
    help="Further name or address for the members' certificates, such as a load balancer or *.DOMAIN; can be repeated.",
)  # fmt: skip
@click.option(
    "--join", type=Parsed("HOST:PORT", Address.parse),
    help="Write only the folder of a new member, for the cluster that has a member with this peer address.",
)  # fmt: skip
@click.option("--id", "member", type=click.IntRange(1, MAX_MEMBER_ID), help="With --join: the id of the new member.")
@click.option("--replace", "old", type=int, metavar="ID", help="With --join: the member that the new member replaces.")
def init(
    *,
    hosts: Sequence[Address],
    folder: Path,
    aliases: Sequence[str],
    join: Address | None,
    member: int | None,
    old: int | None,
) -> None:
    """Write the files of a secure cluster: a folder for the member on each HOST, and a profile for the operator.

    The cluster requires TLS and a certificate from each client and each member, and its root is closed. Copy each
    member's folder to its host, and start the member with `coord serve --config FOLDER/coord.toml`.

    A HOST is a name, an IPv4 address or an IPv6 address. A member serves clients at PORT, other members at PORT + 100,
    and HTTP at PORT + 200. PORT is 2181 by default, and 2182 and so on for further members on the same host.

    FOLDER/hosts.toml lists the members and the aliases, for `coord renew` and `coord restore`. With --join, the command
    updates that list. It overwrites no other file.
    """
    if (join is None) != (member is None) or (old is not None if join is None else len(hosts) > 1):
        raise click.UsageError("a member that joins needs --join, --id and one HOST")
    with errors_as_exit_codes(OSError):
        if join is None or member is None:
            _create_cluster(folder, Hosts(dict(enumerate(_with_ports(hosts), start=1)), aliases))
        else:
            _create_member(folder, member, hosts[0], aliases, join, old)


def _with_ports(hosts: Sequence[Address]) -> list[Address]:
    """Return the members' client addresses, with ports. Raises `click.UsageError` if two members need the same port."""
    addresses: list[Address] = []
    taken: set[Address] = set()
    for host, given in hosts:
        machine = "127.0.0.1" if host == "localhost" else host
        port = given or DEFAULT_CLIENT_ADDRESS.port
        while not given and Address(machine, port) in taken:
            port += 1
        needed = {Address(machine, port + offset) for offset in (0, PEER_OFFSET, HTTP_OFFSET)}
        if shared := needed & taken:
            raise click.UsageError(
                f"two members would listen on {min(shared)}: a member uses PORT, PORT + {PEER_OFFSET} and PORT +"
                f" {HTTP_OFFSET}; give the members of one host consecutive ports"
            )
        taken |= needed
        addresses.append(Address(host, port))
    return addresses


def _create_cluster(folder: Path, hosts: Hosts) -> None:
    refuse_existing(folder, "give another --folder, or add a member with --join and --id")
    clients, members = Authority.create("clients-ca"), Authority.create("members-ca")
    login = f"super:{secrets.token_hex(16)}"
    folders = {
        "ca": {
            CLIENTS_CA: clients.own_certificate(),
            "clients-ca.key": clients.key_pem(),
            "members-ca.pem": members.own_certificate(),
            "members-ca.key": members.key_pem(),
        },
        "operator": client_files(clients, "operator", hosts.servers, auth=[f"digest:{login}"]),
    }
    for member in hosts.members:
        folders[f"member-{member}"] = _member_files(member, hosts, clients, members, login, hosts.peer_settings())
    files = {f"{name}/{file}": content for name, each in folders.items() for file, content in each.items()}
    create_folder(folder, files | {HOSTS: hosts.encode(), ".gitignore": b"*\n"})

    click.echo(f"Wrote {folder}. Keep it secret, and keep a copy: it has the keys of the cluster.\n")
    click.echo("Copy each member's folder to its host, and start all members:")
    for member, address in hosts.members.items():
        click.echo(f"  coord serve --config {_quoted(folder / f'member-{member}/coord.toml')}  # on {address.host}")
    click.echo("\nThen look at the cluster, and add an application:")
    click.echo(f"  coord status --profile {_quoted(operator_profile(folder))}")
    click.echo(f"  coord app add NAME --folder {_quoted(folder)}")


def _create_member(
    folder: Path, member: int, host: Address, aliases: Sequence[str], join: Address, old: int | None
) -> None:
    own = folder / f"member-{member}"
    refuse_existing(own, "give an --id that no member has")
    clients, members = load_authority(folder, "clients"), load_authority(folder, "members")
    _, login = read_operator_profile(folder)["auth"][0]
    with locked(folder):
        before = Hosts.read(folder)
        if old is not None and old not in before.members and member not in before.members:
            raise click.UsageError(f"--replace {old}: {folder / HOSTS} has no such member")
        others = {other: address for other, address in before.members.items() if other not in (old, member)}
        running = [address for other, address in before.members.items() if other != member]  # the old one may still run
        *_, address = _with_ports([*running, host])
        hosts = Hosts(others | {member: address}, list(dict.fromkeys([*before.aliases, *aliases])))
        replace_file(folder / HOSTS, hosts.encode())  # first, so that an interrupted command can be run again
        create_folder(own, _member_files(member, hosts, clients, members, login, {"join": str(join)}))

    click.echo(f"Wrote {own}. Copy it to {address.host}, and start the member there:")
    click.echo(f"  coord serve --config {_quoted(own / 'coord.toml')}")
    click.echo("\nThen change the members, and write their addresses into the profiles:")
    change = "add" if old is None else f"replace {old}"
    peer, profile = _quoted(peer_address(address)), _quoted(operator_profile(folder))
    click.echo(f"  coord member {change} {member} {peer} --profile {profile}")
    click.echo(f"  coord renew --folder {_quoted(folder)}")


def _member_files(
    member: int, hosts: Hosts, clients: Authority, members: Authority, login: str, cluster: Mapping[str, str]
) -> Files:
    """Return the folder of a member. `cluster` has the settings with which the member finds the other members."""
    settings = {
        "id": member,
        "data": "data",
        **hosts.listening_settings(member),
        **cluster,
        "closed_root": True,
        "super_digest_file": "super-digest",
        "tls.required": True,
        "tls.ca": CLIENTS_CA,
        "tls.cert": "server.pem",
        "tls.key": "server.pem",
        "peer_tls.ca": "members-ca.pem",
        "peer_tls.cert": "peer.pem",
        "peer_tls.key": "peer.pem",
    }
    return {
        "coord.toml": b"# Relative paths begin at the folder of this file.\n" + toml(settings),
        "super-digest": f"{digest_of(login.encode())}\n".encode(),
        CLIENTS_CA: clients.own_certificate(),
        "server.pem": clients.issue_for_member(f"member-{member}", hosts.names_of(member)),
        "members-ca.pem": members.own_certificate(),
        "peer.pem": members.issue_for_member(f"member-{member}", hosts.names_of(member)),
        PROFILE: profile_file(str(hosts.members[member]), "server.pem"),
    }


def _quoted(value: Path | Address) -> str:
    return shlex.quote(str(value))
