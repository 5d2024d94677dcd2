"""Addresses of servers in the form HOST:PORT, and lists of them."""

import re
from ipaddress import IPv6Address
from typing import Final, NamedTuple

from coord_protocol.arguments import wrong_type
from coord_protocol.paths import is_valid_path

DEFAULT_PORT: Final = 2181
MAX_PORT: Final = 65535

_match_address: Final = re.compile(r"(?:\[(?P<ip>[^\[\]]+)\]|(?P<host>[^\[\]]+?))(?::(?P<port>[0-9]{1,5}))?").fullmatch
_is_host_name: Final = re.compile(r"[\w-]{1,63}(?:\.[\w-]{1,63})*\.?").fullmatch
_find_scheme: Final = re.compile(r"[A-Za-z0-9+.-]*://").search
_contains_server: Final = re.compile(r",|[;\s]\S+:[0-9]+(/|$)").search
_ends_with_port: Final = re.compile(r":[0-9]+$").search


class Address(NamedTuple):
    """Host (a name, or an IP address without brackets) and port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @classmethod
    def parse(cls, text: str, default_port: int | None = None, min_port: int = 1) -> Address:
        """Parse HOST:PORT. Raises `ValueError`.

        `default_port` is used if `text` has no port. Pass 0 as `min_port` for an address to listen on, where port 0
        lets the kernel choose a port. An IPv6 address needs brackets if the port may be omitted: `::1:5` would be
        ambiguous.

        >>> Address.parse("db1:2181"), Address.parse("[::1]", default_port=2181), str(Address.parse("::1:2181"))
        (Address(host='db1', port=2181), Address(host='::1', port=2181), '[::1]:2181')
        """
        if found := _match_address(text):
            host = found["ip"] or found["host"]
            port = default_port if found["port"] is None else int(found["port"])
            has_brackets = found["ip"] is not None
            must_be_ipv6 = has_brackets or (":" in host and default_port is None)
            is_valid = _is_ipv6(host) if must_be_ipv6 else _is_host_name(host)
            if is_valid and port is not None and min_port <= port <= MAX_PORT:
                return cls(host, port)
        raise ValueError(
            f"{text!r}: expected HOST:PORT with a port from {min_port} to {MAX_PORT},"
            " such as 127.0.0.1:2181 or [::1]:2181"
        )


def parse_hosts(hosts: str) -> tuple[list[Address], str]:
    """Parse a list of addresses in kazoo's format. Return the servers, and the chroot ("" if there is none).

    Raises `ValueError` for an invalid list, including one whose chroot contains a server or a port: "zk1/app,zk2/app".

    >>> parse_hosts("zk1,zk2:2182,[::1]:2183/app")
    ([Address(host='zk1', port=2181), Address(host='zk2', port=2182), Address(host='::1', port=2183)], '/app')
    """
    if not isinstance(hosts, str):
        raise wrong_type("hosts", hosts, 'a str such as "zk1:2181,zk2:2181"')
    if scheme := _find_scheme(hosts):
        raise ValueError(
            f"{hosts!r}: servers are not URLs; remove {scheme[0]!r}, and give their ports for clients, as in"
            " zk1:2181,zk2:2181"
        )

    servers, _, chroot_tail = hosts.strip().partition("/")
    chroot = f"/{chroot_tail}".rstrip("/")
    _validate_chroot(hosts, servers, chroot)

    entries = [entry.strip() for entry in servers.split(",")]
    addresses = [Address.parse(entry, DEFAULT_PORT) for entry in entries if entry]
    if not addresses:
        raise ValueError(f"{hosts!r}: expected host:port, or a comma-separated list of them")
    return addresses, chroot


def _validate_chroot(hosts: str, servers: str, chroot: str) -> None:
    """Raise `ValueError` if `chroot` is not a path, or has swallowed a part of the `servers` before it."""
    _, _, last_server = servers.rpartition(",")
    has_misplaced_server = _contains_server(chroot)  # as in "zk1:2181/app,zk2:2181/app"
    has_misplaced_port = ":" not in last_server and _ends_with_port(chroot)  # as in "zk1/app:2181"
    if has_misplaced_server or has_misplaced_port:
        raise ValueError(
            f"{hosts!r}: the chroot {chroot!r} contains a server or a port; write the chroot once, at the end, as in"
            " zk1:2181,zk2:2181/app"
        )
    if chroot and not is_valid_path(chroot):
        raise ValueError(f"{hosts!r}: {chroot!r} is not a path")


def _is_ipv6(host: str) -> bool:
    try:
        IPv6Address(host)
    except ValueError:
        return False
    return True
