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
    encode_profile,
    encode_toml,
    folder_option,
    load_authority,
    locked,
    operator_profile,
    read_operator_profile,
    refuse_existing,
    replace_file,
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
    help="Extra name or address for the members' certificates, such as a load balancer or *.DOMAIN; can be repeated.",
)  # fmt: skip
@click.option(
    "--join", type=Parsed("HOST:PORT", Address.parse),
    help="Write only the folder of a new member, which joins the cluster through this peer address.",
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

    The cluster requires mutual TLS (mTLS) from all clients and members, and its root is closed. Copy each member's
    folder to its host, and start the member with `coord serve --config FOLDER/coord.toml`.

    A HOST is a name, an IPv4 address or an IPv6 address. A member serves clients at PORT, other members at PORT + 100,
    and HTTP at PORT + 200. PORT defaults to 2181, or to 2182 and so on for additional members on the same host.

    FOLDER/hosts.toml lists the members and the aliases, for `coord renew` and `coord restore`. With --join, the command
    updates that list. It overwrites no other file.
    """
    with errors_as_exit_codes(OSError):
        if join is None and member is None and old is None:
            addresses = _assign_ports(hosts)
            members = dict(enumerate(addresses, start=1))
            _create_cluster(folder, Hosts(members, aliases))
        elif join is not None and member is not None and len(hosts) == 1:
            _create_member(folder, member, hosts[0], aliases, join, old)
        else:
            raise click.UsageError("a member that joins needs --join, --id and one HOST")


def _assign_ports(hosts: Sequence[Address]) -> list[Address]:
    """Return the members' client addresses, with ports. Raises `click.UsageError` if two members need the same port."""
    addresses: list[Address] = []
    taken: set[Address] = set()
    for host, port_argument in hosts:
        machine = "127.0.0.1" if host == "localhost" else host
        port = port_argument
        if not port:
            port = DEFAULT_CLIENT_ADDRESS.port
            while Address(machine, port) in taken:
                port += 1

        needed = {Address(machine, port + offset) for offset in (0, PEER_OFFSET, HTTP_OFFSET)}
        conflicts = needed & taken
        if conflicts:
            raise click.UsageError(
                f"two members would listen on {min(conflicts)}: a member uses PORT, PORT + {PEER_OFFSET} and PORT +"
                f" {HTTP_OFFSET}; give the members of one host consecutive ports"
            )
        taken |= needed
        addresses.append(Address(host, port))
    return addresses


def _create_cluster(folder: Path, hosts: Hosts) -> None:
    """Write the folder of a new cluster, and print the commands that start it."""
    refuse_existing(folder, "give another --folder, or add a member with --join and --id")
    clients_ca = Authority.create("clients-ca")
    members_ca = Authority.create("members-ca")
    login = f"super:{secrets.token_hex(16)}"

    subfolders = {
        "ca": {
            CLIENTS_CA: clients_ca.own_certificate(),
            "clients-ca.key": clients_ca.key_pem(),
            "members-ca.pem": members_ca.own_certificate(),
            "members-ca.key": members_ca.key_pem(),
        },
        "operator": client_files(clients_ca, "operator", hosts.servers, auth=[f"digest:{login}"]),
    }
    peer_settings = hosts.peer_settings()
    for member in hosts.members:
        subfolders[f"member-{member}"] = _member_files(member, hosts, clients_ca, members_ca, login, peer_settings)

    files: Files = {}
    for subfolder, contents in subfolders.items():
        for name, content in contents.items():
            files[f"{subfolder}/{name}"] = content
    files[HOSTS] = hosts.encode()
    files[".gitignore"] = b"*\n"
    create_folder(folder, files)

    click.echo(f"Wrote {folder}. Keep it secret, and keep a copy: it has the keys of the cluster.\n")
    click.echo("Copy each member's folder to its host, and start all members:")
    for member, address in hosts.members.items():
        config = folder / f"member-{member}" / "coord.toml"
        click.echo(f"  coord serve --config {_quote(config)}  # on {address.host}")
    click.echo("\nThen look at the cluster, and add an application:")
    click.echo(f"  coord status --profile {_quote(operator_profile(folder))}")
    click.echo(f"  coord app add NAME --folder {_quote(folder)}")


def _create_member(
    folder: Path, member: int, host: Address, aliases: Sequence[str], join: Address, old: int | None
) -> None:
    """Write a joining member's folder, update the list of hosts, and print the next steps. It replaces `old`."""
    member_folder = folder / f"member-{member}"
    refuse_existing(member_folder, "give an --id that no member has")
    clients_ca = load_authority(folder, "clients")
    members_ca = load_authority(folder, "members")
    _, login = read_operator_profile(folder)["auth"][0]

    with locked(folder):
        old_hosts = Hosts.read(folder)
        # If the new member is already listed, an interrupted run has removed the old one.
        if old is not None and old not in old_hosts.members and member not in old_hosts.members:
            raise click.UsageError(f"--replace {old}: {folder / HOSTS} has no such member")
        hosts = _add_host(old_hosts, member, host, aliases, old)
        replace_file(folder / HOSTS, hosts.encode())  # first, so that an interrupted command can be run again
        files = _member_files(member, hosts, clients_ca, members_ca, login, {"join": str(join)})
        create_folder(member_folder, files)

    address = hosts.members[member]
    click.echo(f"Wrote {member_folder}. Copy it to {address.host}, and start the member there:")
    click.echo(f"  coord serve --config {_quote(member_folder / 'coord.toml')}")
    click.echo("\nThen change the members, and write their addresses into the profiles:")
    change = "add" if old is None else f"replace {old}"
    peer = _quote(peer_address(address))
    profile = _quote(operator_profile(folder))
    click.echo(f"  coord member {change} {member} {peer} --profile {profile}")
    click.echo(f"  coord renew --folder {_quote(folder)}")


def _add_host(hosts: Hosts, member: int, host: Address, aliases: Sequence[str], old: int | None) -> Hosts:
    """Return a copy of `hosts` with a new member and its aliases, and without the member `old`."""
    # The old member may still be running, so its ports are not free.
    running = [address for other, address in hosts.members.items() if other != member]
    new_address = _assign_ports([*running, host])[-1]

    members = {other: address for other, address in hosts.members.items() if other not in (old, member)}
    members[member] = new_address
    unique_aliases = list(dict.fromkeys([*hosts.aliases, *aliases]))
    return Hosts(members, unique_aliases, hosts.applications)


def _member_files(
    member: int, hosts: Hosts, clients_ca: Authority, members_ca: Authority, login: str, discovery: Mapping[str, str]
) -> Files:
    """Return the files of a member. `discovery` has the settings with which the member finds the other members."""
    settings = {
        "id": member,
        "data": "data",
        **hosts.listening_settings(member),
        **discovery,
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
        "coord.toml": b"# Relative paths begin at the folder of this file.\n" + encode_toml(settings),
        "super-digest": f"{digest_of(login.encode())}\n".encode(),
        CLIENTS_CA: clients_ca.own_certificate(),
        "server.pem": clients_ca.issue_for_member(f"member-{member}", hosts.certificate_names(member)),
        "members-ca.pem": members_ca.own_certificate(),
        "peer.pem": members_ca.issue_for_member(f"member-{member}", hosts.certificate_names(member)),
        PROFILE: encode_profile(str(hosts.members[member]), "server.pem"),
    }


def _quote(value: Path | Address) -> str:
    return shlex.quote(str(value))
