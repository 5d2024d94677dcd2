"""Addresses of servers in the form HOST:PORT."""

from __future__ import annotations

import re
from ipaddress import IPv6Address
from typing import Final, NamedTuple

MAX_PORT: Final = 65535

_split: Final = re.compile(r"(?:\[(?P<ip>[^\[\]]+)\]|(?P<host>[^\[\]]+?))(?::(?P<port>[0-9]{1,5}))?").fullmatch
_is_name: Final = re.compile(r"[\w-]{1,63}(?:\.[\w-]{1,63})*\.?").fullmatch


class Address(NamedTuple):
    """Host (a name, or an IP address without brackets) and port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @classmethod
    def parse(cls, text: str, default_port: int | None = None, lowest_port: int = 1) -> Address:
        """Parse HOST:PORT. Raises `ValueError`.

        `default_port` is used if `text` has no port. Pass 0 as `lowest_port` for an address to listen on, where port 0
        lets the kernel choose a port. An IPv6 address needs brackets if the port may be omitted: `::1:5` would be
        ambiguous.

        >>> Address.parse("db1:2181"), Address.parse("[::1]", default_port=2181), str(Address.parse("::1:2181"))
        (Address(host='db1', port=2181), Address(host='::1', port=2181), '[::1]:2181')
        """
        if found := _split(text):
            host = found["ip"] or found["host"]
            port = default_port if found["port"] is None else int(found["port"])
            is_ipv6 = found["ip"] is not None or (":" in host and default_port is None)
            is_valid = _is_ipv6(host) if is_ipv6 else _is_name(host)
            if is_valid and port is not None and lowest_port <= port <= MAX_PORT:
                return cls(host, port)
        raise ValueError(
            f"{text!r}: expected HOST:PORT with a port from {lowest_port} to {MAX_PORT},"
            " such as 127.0.0.1:2181 or [::1]:2181"
        )


def _is_ipv6(host: str) -> bool:
    try:
        IPv6Address(host)
    except ValueError:
        return False
    return True
