"""Free ports for servers that are about to start on this machine."""

import atexit
import socket
from collections.abc import Iterator
from itertools import islice
from threading import Lock
from typing import Final

LOOPBACK: Final = "127.0.0.1"
LOWEST_PORT: Final = 20_000
HIGHEST_PORT: Final = 32_000  # above 32,767, an outgoing connection may take the port of a server that restarts
BLOCK: Final = 40
"""Number of consecutive ports that a process reserves at a time."""


class NoFreePorts(Exception):
    """All ports from `LOWEST_PORT` to `HIGHEST_PORT` are taken."""


def free_ports(count: int) -> list[int]:
    """Return ports that are free and that no other process gets from this function. Raises `NoFreePorts`.

    Use it for servers that must know each other's ports before they start, or keep a port through a restart. A single
    server listens on port 0, for which the kernel chooses a free port.
    """
    with _one_thread:
        ports = list(islice(_ports, count))
    if len(ports) < count:
        raise NoFreePorts(f"fewer than {count} ports are free between {LOWEST_PORT} and {HIGHEST_PORT}")
    return ports


def _free_ports() -> Iterator[int]:
    """Yield each free port once.

    Processes that ask at the same time use different blocks: a process holds the first port of each of its blocks
    until it ends.
    """
    for first in range(LOWEST_PORT, HIGHEST_PORT, BLOCK):
        if claim := _bind(first):
            atexit.register(claim.close)  # also keeps the socket alive until then
            for port in range(first + 1, first + BLOCK):
                if probe := _bind(port):
                    probe.close()
                    yield port


def _bind(port: int) -> socket.socket | None:
    """Return a socket that holds the port, or None if the port is taken."""
    holder = socket.socket()
    try:
        holder.bind((LOOPBACK, port))
    except OSError:
        holder.close()
        return None
    return holder


_ports: Final = _free_ports()
_one_thread: Final = Lock()
