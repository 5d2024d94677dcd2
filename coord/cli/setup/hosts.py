"""The list of a cluster's hosts, from which the names in certificates and the addresses in settings are written."""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Final, Self

import tomli

from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.setup.folder import toml
from coord.core.raft.membership import MAX_MEMBER_ID
from coord_protocol.address import MAX_PORT, Address

HOSTS: Final = "hosts.toml"

# Distances from a member's client port to its other ports. Members on one host can have consecutive client ports.
PEER_OFFSET: Final = 100
HTTP_OFFSET: Final = 200

_FORMAT: Final = 'a line aliases = [...], and a line members.ID = "HOST:PORT" with the client address of each member'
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


def parse_alias(text: str) -> str:
    return f"*.{parse_host(text[2:])}" if text.startswith("*.") else parse_host(text)


def peer_address(client: Address) -> Address:
    return Address(client.host, client.port + PEER_OFFSET)


@dataclass(frozen=True, slots=True)
class Hosts:
    """The content of the file `HOSTS`."""

    members: Mapping[int, Address]
    """Client address of each member, by id."""

    aliases: Sequence[str]
    """Further names in the certificates of all members."""

    @classmethod
    def read(cls, folder: Path) -> Self:
        """Read the list in a cluster's folder. Raises `Failure`."""
        file = folder / HOSTS
        try:
            match tomli.loads(file.read_text(encoding="utf-8")):
                case {"aliases": [*aliases], "members": {**listed}, **unknown} if listed and not unknown:
                    members = {int(str(key)): parse_member(str(text)) for key, text in listed.items()}
                    if all(0 < member <= MAX_MEMBER_ID and address.port for member, address in members.items()):
                        return cls(members, [parse_alias(str(alias)) for alias in aliases])
            raise ValueError(f"expected {_FORMAT}")
        except OSError as error:
            remedy = f"if --folder is right, restore the file from a copy, or write it with {_FORMAT}"
            raise Failure(f"{file}: {error.strerror}; {remedy}", ExitCode.NO) from None
        except ValueError as error:
            raise Failure(f"{file}: {error}; correct the file", ExitCode.NO) from None

    def encode(self) -> bytes:
        comment = b"# Each member's client address, and further names of all members. After a change: coord renew\n"
        members = {f"members.{member}": str(address) for member, address in self.members.items()}
        return comment + toml({"aliases": list(self.aliases), **members})

    @property
    def servers(self) -> str:
        """Value of `servers` in a profile."""
        return ",".join(map(str, self.members.values()))

    def names_of(self, member: int) -> list[str]:
        """Return the names in a member's certificates."""
        return [self.members[member].host, *self.aliases, "localhost"]  # localhost is the name of a forwarded port

    def peer_settings(self) -> dict[str, str]:
        """Return the setting `members` as dotted keys."""
        return {f"members.{member}": str(peer_address(address)) for member, address in self.members.items()}

    def listening_settings(self, member: int) -> dict[str, str]:
        """Return the settings with the addresses on which a member listens."""
        host, port = self.members[member]
        # A member with a name listens on all addresses: Debian and Ubuntu resolve a machine's own name to loopback.
        listening = "0.0.0.0" if _is_dns_name(host) and host != "localhost" else host
        offsets = {"client": 0, "peer": PEER_OFFSET, "http": HTTP_OFFSET}
        return {key: str(Address(listening, port + offset)) for key, offset in offsets.items()}
