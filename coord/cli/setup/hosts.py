"""The list of a cluster's hosts, which determines the names in certificates and the addresses in settings."""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Annotated, Any, Final, Self

import msgspec
import tomli

from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.setup.folder import encode_toml
from coord.core.raft.membership import MAX_MEMBER_ID
from coord_protocol.address import MAX_PORT, Address
from coord_protocol.text_files import NotUtf8, read_toml

HOSTS: Final = "hosts.toml"

# Offsets from a member's client port to its other ports. Members on one host can have consecutive client ports.
PEER_OFFSET: Final = 100
HTTP_OFFSET: Final = 200

_FORMAT: Final = 'a line aliases = [...], and a line members.ID = "HOST:PORT" with the client address of each member'
_LABEL: Final = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_is_dns_name: Final = re.compile(rf"(?:{_LABEL}\.)*(?![0-9]+$){_LABEL}").fullmatch  # 10.0.0.256 is invalid
_APPLICATIONS_COMMENT: Final = "# Written by coord app, so that a restore admits no revoked certificate. Do not edit."
_APPLICATION_LINE: Final = re.compile(rf"(?m)^(?:{re.escape(_APPLICATIONS_COMMENT)}|applications[. ].*)\n")
_Applications = dict[
    Annotated[str, msgspec.Meta(pattern=r"^[a-z0-9_-]+\Z")], Annotated[list[str], msgspec.Meta(min_length=1)]
]


def parse_host(text: str) -> str:
    """Return a name or an IP address in the form that a certificate needs. Raises `ValueError`.

    >>> parse_host("ZK1.example.com"), parse_host("0:0::1")
    ('zk1.example.com', '::1')
    """
    with suppress(ValueError):
        address = ip_address(text)
        has_zone = "%" in text
        if not address.is_unspecified and not has_zone:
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
    is_bare_ipv6 = text.count(":") > 1 and "[" not in text
    if is_bare_ipv6:
        return Address(parse_host(text), 0)

    has_port = re.search(r":\d+$", text) is not None
    min_port = 1 if has_port else 0  # 0 stands for a missing port, so it cannot be given explicitly
    host, port = Address.parse(text, default_port=0, min_port=min_port)
    if port > MAX_PORT - HTTP_OFFSET:
        raise ValueError(f"{text!r}: the member also uses PORT + {HTTP_OFFSET}; give a lower port")
    return Address(parse_host(host), port)


def parse_alias(text: str) -> str:
    """Like `parse_host`, but also accept a wildcard such as `*.example.com`."""
    if text.startswith("*."):
        return "*." + parse_host(text.removeprefix("*."))
    return parse_host(text)


def peer_address(client: Address) -> Address:
    return Address(client.host, client.port + PEER_OFFSET)


@dataclass(frozen=True, slots=True)
class Hosts:
    """The content of the file `HOSTS`."""

    members: Mapping[int, Address]
    """Client address of each member, by id."""

    aliases: Sequence[str]
    """Additional names in the certificates of all members."""

    applications: Mapping[str, Sequence[str]] | None = None
    """Subjects of each application's certificates (`coord.cli.setup.subjects`); None if the file does not list them."""

    @classmethod
    def read(cls, folder: Path) -> Self:
        """Read the list in a cluster's folder. Raises `Failure`."""
        file = folder / HOSTS
        try:
            document = read_toml(file, tomli.loads)
            return cls._from_document(document)
        except OSError as error:
            remedy = f"if --folder is right, restore the file from a copy, or write it with {_FORMAT}"
            raise Failure(f"{file}: {error.strerror}; {remedy}", ExitCode.NO) from None
        except NotUtf8 as error:
            raise Failure(f"{file}: {error}", ExitCode.NO) from None
        except ValueError as error:
            raise Failure(f"{file}: {error}; correct the file", ExitCode.NO) from None

    @classmethod
    def _from_document(cls, document: dict[str, Any]) -> Self:
        """Validate the parsed file. Raises `ValueError`."""
        aliases = document.get("aliases")
        listed = document.get("members")
        has_unknown_keys = bool(document.keys() - {"aliases", "applications", "members"})
        if has_unknown_keys or not isinstance(aliases, list) or not isinstance(listed, dict) or not listed:
            raise ValueError(f"expected {_FORMAT}")

        members = {int(key): parse_member(str(text)) for key, text in listed.items()}
        for member, address in members.items():
            if not 0 < member <= MAX_MEMBER_ID or not address.port:
                raise ValueError(f"expected {_FORMAT}")
        try:
            applications = msgspec.convert(document.get("applications"), _Applications | None)
        except msgspec.ValidationError as error:
            raise ValueError(f"applications: expected a table with lists of subjects: {error}") from None
        return cls(members, [parse_alias(str(alias)) for alias in aliases], applications)

    def encode(self) -> bytes:
        comment = b"# Each member's client address, and further names of all members. After a change: coord renew\n"
        members = {f"members.{member}": str(address) for member, address in self.members.items()}
        return comment + encode_toml({"aliases": list(self.aliases), **members}) + self._encode_applications()

    def update_applications(self, text: str) -> bytes:
        """Return the file's `text` with these applications. The operator's lines stay, unless another program has
        reformatted the applications."""
        own_lines = _APPLICATION_LINE.sub("", f"{text.rstrip()}\n").encode()
        applications = self._encode_applications()
        # After a header such as [members], the keys would belong to that table.
        for content in own_lines + applications, applications + own_lines:
            with suppress(ValueError):
                if self._from_document(tomli.loads(content.decode())) == self:
                    return content
        return self.encode()

    def _encode_applications(self) -> bytes:
        if self.applications is None:
            return b""
        applications = {f"applications.{name}": subjects for name, subjects in sorted(self.applications.items())}
        return f"{_APPLICATIONS_COMMENT}\n".encode() + encode_toml(applications or {"applications": {}})

    @property
    def servers(self) -> str:
        """Value of `servers` in a profile."""
        return ",".join(map(str, self.members.values()))

    def certificate_names(self, member: int) -> list[str]:
        """Return the names in a member's certificates."""
        return [self.members[member].host, *self.aliases, "localhost"]  # localhost is the name of a forwarded port

    def peer_settings(self) -> dict[str, str]:
        """Return the setting `members` as dotted keys."""
        return {f"members.{member}": str(peer_address(address)) for member, address in self.members.items()}

    def listening_settings(self, member: int) -> dict[str, str]:
        """Return the settings with the addresses on which a member listens."""
        host, port = self.members[member]
        # A member with a name listens on all addresses: Debian and Ubuntu resolve a machine's own name to loopback.
        if _is_dns_name(host) and host != "localhost":
            host = "0.0.0.0"
        return {
            "client": str(Address(host, port)),
            "peer": str(Address(host, port + PEER_OFFSET)),
            "http": str(Address(host, port + HTTP_OFFSET)),
        }
