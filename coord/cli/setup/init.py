"""`coord init`: write the settings, certificates and secrets of a secure cluster."""

import re
import secrets
import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import click

from coord.cli.common.exit_codes import errors_as_exit_codes
from coord.cli.common.parameters import Parsed
from coord.cli.setup.certificates import Authority, require_cryptography
from coord.cli.setup.folder import (
    CLIENTS_CA,
    PROFILE,
    Files,
    client_files,
    create_folder,
    folder_option,
    load_authority,
    operator_profile,
    profile_file,
    read_operator_profile,
    refuse_existing,
    toml,
)
from coord.core.raft.membership import MAX_MEMBER_ID
from coord.core.state.znodes.acl import digest_of
from coord.server.configuration.settings import DEFAULT_CLIENT_ADDRESS
from coord_protocol.address import MAX_PORT, Address

# Distances from a member's client port to its other ports. Members on one host can have consecutive client ports.
PEER_OFFSET: Final = 100
HTTP_OFFSET: Final = 200

_LABEL: Final = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_is_dns_name: Final = re.compile(rf"(?:{_LABEL}\.)*(?![0-9]+$){_LABEL}").fullmatch  # 10.0.0.256 is no name


def parse_host(text: str) -> str:
    """Return a name or an IP address in the form that a certificate needs. Raises `ValueError`.

    >>> parse_host("ZK1.example.com"), parse_host("0:0::1")
    ('zk1.example.com', '::1')
    """
    with suppress(ValueError):
        if not (address := ip_address(text)).is_unspecified and "%" not in text:
            return str(address)
    if not _is_dns_name(text.lower()):
        raise ValueError(
            f"{text!r}: expected the IP address or the name at which other machines reach the member; a name has"
            " letters, digits, hyphens and dots"
        )
    return text.lower()


def parse_member(text: str) -> Address:
    """Parse HOST or HOST:PORT. The port is 0 if it is missing. Raises `ValueError`.

    >>> [str(parse_member(text)) for text in ("zk1:2000", "fd00::1", "[fd00::1]", "[fd00::1]:2000")]
    ['zk1:2000', '[fd00::1]:0', '[fd00::1]:0', '[fd00::1]:2000']
    """
    if text.count(":") > 1 and "[" not in text:
        return Address(parse_host(text), 0)
    host, port = Address.parse(text, default_port=0, lowest_port=1 if re.search(r":\d+$", text) else 0)
    if port > MAX_PORT - HTTP_OFFSET:
        raise ValueError(f"{text!r}: the member also uses PORT + {HTTP_OFFSET}; give a lower port")
    return Address(parse_host(host), port)


def _parse_alias(text: str) -> str:
    return f"*.{parse_host(text[2:])}" if text.startswith("*.") else parse_host(text)


@click.command()
@click.argument(
    "hosts", type=Parsed("HOST", parse_member), nargs=-1, required=True,
    metavar="HOST[:PORT]…",
)  # fmt: skip
@folder_option
@click.option(
    "--alias", "aliases", type=Parsed("HOST", _parse_alias), multiple=True,
    help="Further name or address for the members' certificates, such as a load balancer or *.DOMAIN; can be repeated.",
)  # fmt: skip
@click.option(
    "--join", type=Parsed("HOST:PORT", Address.parse),
    help="Write only the folder of a new member, for the cluster that has a member with this peer address.",
)  # fmt: skip
@click.option("--id", "member", type=click.IntRange(1, MAX_MEMBER_ID), help="With --join: the id of the new member.")
def init(
    *, hosts: Sequence[Address], folder: Path, aliases: Sequence[str], join: Address | None, member: int | None
) -> None:
    """Write the files of a secure cluster: a folder for the member on each HOST, and a profile for the operator.

    The cluster requires TLS and a certificate from each client and each member, and its root is closed. Copy each
    member's folder to its host, and start the member with `coord serve --config FOLDER/coord.toml`.

    A HOST is a name, an IPv4 address or an IPv6 address. A member serves clients at PORT, other members at PORT + 100,
    and HTTP at PORT + 200. PORT is 2181 by default, and 2182 and so on for further members on the same host.

    The command overwrites nothing. It needs the package cryptography.
    """
    if (join is None) != (member is None) or (join is not None and len(hosts) > 1):
        raise click.UsageError("a member that joins needs --join, --id and one HOST")
    addresses = _with_ports(hosts)
    require_cryptography()
    with errors_as_exit_codes(OSError):
        if join is None or member is None:
            _create_cluster(folder, dict(enumerate(addresses, start=1)), aliases)
        else:
            _create_member(folder, member, addresses[0], aliases, join)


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


def _create_cluster(folder: Path, addresses: Mapping[int, Address], aliases: Sequence[str]) -> None:
    refuse_existing(folder, "give another --folder, or add a member with --join and --id")
    clients, members = Authority.create("clients-ca"), Authority.create("members-ca")
    login = f"super:{secrets.token_hex(16)}"
    peers = {f"members.{member}": str(_peer_address(address)) for member, address in addresses.items()}
    folders = {
        "ca": {
            CLIENTS_CA: clients.own_certificate(),
            "clients-ca.key": clients.key_pem(),
            "members-ca.pem": members.own_certificate(),
            "members-ca.key": members.key_pem(),
        },
        "operator": client_files(clients, "operator", ",".join(map(str, addresses.values())), auth=[f"digest:{login}"]),
    }
    for member, address in addresses.items():
        folders[f"member-{member}"] = _member_files(member, address, aliases, clients, members, login, peers)
    files = {f"{name}/{file}": content for name, each in folders.items() for file, content in each.items()}
    create_folder(folder, files | {".gitignore": b"*\n"})

    click.echo(f"Wrote {folder}. Keep it secret, and keep a copy: it has the keys of the cluster.\n")
    click.echo("Copy each member's folder to its host, and start all members:")
    for member, address in addresses.items():
        click.echo(f"  coord serve --config {_quoted(folder / f'member-{member}/coord.toml')}  # on {address.host}")
    click.echo("\nThen look at the cluster, and add an application:")
    click.echo(f"  coord status --profile {_quoted(operator_profile(folder))}")
    click.echo(f"  coord app add NAME --folder {_quoted(folder)}")


def _create_member(folder: Path, member: int, address: Address, aliases: Sequence[str], join: Address) -> None:
    own = folder / f"member-{member}"
    refuse_existing(own, "give an --id that no member has")
    clients, members = load_authority(folder, "clients"), load_authority(folder, "members")
    _, login = read_operator_profile(folder)["auth"][0]
    create_folder(own, _member_files(member, address, aliases, clients, members, login, {"join": str(join)}))

    click.echo(f"Wrote {own}. Copy it to {address.host}, and start the member there:")
    click.echo(f"  coord serve --config {_quoted(own / 'coord.toml')}")
    click.echo("\nThen add the member, or use `coord member replace` if it takes the place of another member:")
    peer, profile = _quoted(_peer_address(address)), _quoted(operator_profile(folder))
    click.echo(f"  coord member add {member} {peer} --profile {profile}")


def _member_files(
    member: int,
    address: Address,
    aliases: Sequence[str],
    clients: Authority,
    members: Authority,
    login: str,
    cluster: Mapping[str, str],
) -> Files:
    """Return the folder of a member. `cluster` has the settings with which the member finds the other members."""
    # A member with a name listens on all addresses: Debian and Ubuntu resolve a machine's own name to loopback.
    listening = "0.0.0.0" if _is_dns_name(address.host) and address.host != "localhost" else address.host
    settings = {
        "id": member,
        "data": "data",
        "client": str(Address(listening, address.port)),
        "peer": str(Address(listening, address.port + PEER_OFFSET)),
        "http": str(Address(listening, address.port + HTTP_OFFSET)),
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
    hosts = [address.host, *aliases, "localhost"]  # localhost is the name of a forwarded port
    return {
        "coord.toml": b"# Relative paths begin at the folder of this file.\n" + toml(settings),
        "super-digest": f"{digest_of(login.encode())}\n".encode(),
        CLIENTS_CA: clients.own_certificate(),
        "server.pem": clients.issue_for_member(f"member-{member}", hosts),
        "members-ca.pem": members.own_certificate(),
        "peer.pem": members.issue_for_member(f"member-{member}", [address.host]),
        PROFILE: profile_file(str(address), "server.pem"),
    }


def _peer_address(client: Address) -> Address:
    return Address(client.host, client.port + PEER_OFFSET)


def _quoted(value: Path | Address) -> str:
    return shlex.quote(str(value))
