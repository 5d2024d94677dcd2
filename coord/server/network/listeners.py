"""Open all listening sockets of a server at its start, so that an unusable address stops the server at once."""

import errno
import logging
import os
import socket
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Final

import trio

from coord.platform.descriptors import is_reserved_descriptor
from coord.platform.sockets import open_listener
from coord.server.configuration.settings import BACKLOG, Settings
from coord.server.network.operator_socket import OperatorSocket, open_operator_socket
from coord_protocol.address import Address
from coord_protocol.dns import describe, is_loopback_alias, look_up
from coord_protocol.pickling import PicklableError

log = logging.getLogger("coord.server")

NAME_TIMEOUT: Final = 60.0
"""Seconds that a starting server waits until the name of a listening address resolves. Kubernetes publishes the name of
a pod some seconds after its start, and its name server caches a denial for 30 s."""

NAME_RETRY: Final = 0.5  # seconds between two look-ups of that name

_FLAGS = {"clients": "client", "TLS clients": "tls-client", "members": "peer", "HTTP": "http"}
"""Command-line flag that sets the address for each kind of connection."""


class CannotListen(PicklableError):
    """An address cannot be used for listening. The message names the address and says what to do."""

    def __init__(self, what: str, address: Address, error: OSError, remedy: str = "") -> None:
        self.is_in_use = error.errno == errno.EADDRINUSE
        if not remedy:
            first_step = "stop the process that listens there" if self.is_in_use else "check the host and the port"
            remedy = f"{first_step}, or choose another address with --{_FLAGS[what]}"
        super().__init__(f"cannot listen for {what} on {address}: {describe(error)}; {remedy}")


@dataclass(frozen=True, slots=True)
class Listeners:
    """Non-blocking listening sockets. A field is None if the server does not accept that kind of connection."""

    clients: socket.socket
    tls_clients: socket.socket | None
    members: socket.socket | None
    http: socket.socket | None
    operators: OperatorSocket | None


class ReservingListener(trio.abc.Listener[trio.SocketStream]):
    """Accepts connections from members and HTTP clients, but reserves the last file descriptors of the process for its
    files."""

    def __init__(self, listener: socket.socket) -> None:
        self.socket = trio.socket.from_stdlib_socket(listener)

    async def accept(self) -> trio.SocketStream:
        """Accept a connection. Raises `OSError` when only the reserved descriptors are left, as if no descriptor were
        left."""
        sock, _ = await self.socket.accept()
        if is_reserved_descriptor(sock.fileno()):
            sock.close()
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return trio.SocketStream(sock)

    async def aclose(self) -> None:
        self.socket.close()
        await trio.lowlevel.checkpoint()


async def listen(settings: Settings, resources: ExitStack) -> Listeners:
    """Open the listening sockets, which `resources` closes. Raises `CannotListen`."""
    clients, tls_clients, members, http = [
        None if address is None else resources.enter_context(await _listen(settings, what, address))
        for what, address in _addresses(settings).items()
    ]
    assert clients is not None, "each server has a client port"

    client_addresses = [read_bound_address(port) for port in (clients, tls_clients) if port is not None]
    operators = open_operator_socket(client_addresses, resources)
    return Listeners(clients, tls_clients, members, http, operators)


async def try_to_listen(settings: Settings, *, skips_used: bool) -> list[Address]:
    """Open the TCP sockets that `listen` would open, and close them again. Raises `CannotListen`.

    With `skips_used`, addresses that are already in use are returned instead of raising an error.
    """
    used = []
    with ExitStack() as resources:
        for what, address in _addresses(settings).items():
            if address is None:
                continue
            try:
                resources.enter_context(await _listen(settings, what, address))
            except CannotListen as error:
                may_skip = skips_used and error.is_in_use
                is_configured_twice = address in used
                if not may_skip or is_configured_twice:
                    raise
                used.append(address)
    return used


def _addresses(settings: Settings) -> dict[str, Address | None]:
    """Return the address for each kind of connection, in the order of the fields of `Listeners`."""
    return {
        "clients": settings.client,
        "TLS clients": settings.tls.client,
        "members": settings.peer_bind_address,
        "HTTP": settings.http,
    }


def read_bound_address(listener: socket.socket) -> Address:
    """Return the address of a socket, with the port that the kernel chose if the configured port is 0."""
    return Address(*listener.getsockname()[:2])


async def _listen(settings: Settings, what: str, address: Address) -> socket.socket:
    """Open a non-blocking listening socket. `what` is a key of `_FLAGS`, for messages. Raises `CannotListen`."""
    await _wait_for_name(what, address)
    try:
        listener = open_listener(*address, BACKLOG)
    except OSError as error:
        is_from_members = what == "members" and settings.peer is None
        remedy = _choose_remedy_for_members(settings, address, error) if is_from_members else ""
        raise CannotListen(what, address, error, remedy) from error
    listener.setblocking(False)

    ip = read_bound_address(listener).host
    if is_loopback_alias(address.host, ip):
        log.warning(
            "%s resolves to the loopback address %s, so other machines cannot connect to %s: give --%s 0.0.0.0:%d, or"
            " correct /etc/hosts",
            address.host,
            ip,
            address,
            _FLAGS[what],
            address.port,
        )
    return listener


def _choose_remedy_for_members(settings: Settings, address: Address, error: OSError) -> str:
    """Return the remedy if this server cannot listen on its own address in `members`.

    `--peer` alone would let the server start, but the other members would still connect to that address.
    """
    check_id = f"that is member {settings.id} in --members: if this server is another member, give its number with --id"
    if error.errno != errno.EADDRINUSE:
        return f"{check_id}; otherwise check the host and the port, or behind NAT give the local address with --peer"

    client_ports = [client.port for client in (settings.client, settings.tls.client) if client is not None]
    if address.port in client_ports:
        return (
            "that is this server's port for clients: on all servers, list other ports in --members, such as 2281, 2282"
            " and 2283"
        )
    return f"{check_id}; otherwise stop the process that listens there"


async def _wait_for_name(what: str, address: Address) -> None:
    """Wait until the host has an IP address. Raises `CannotListen` after `NAME_TIMEOUT`."""
    deadline = trio.current_time() + NAME_TIMEOUT
    logged = ""

    while not (answer := await look_up(address.host).resolve(trio.sleep)).ips:
        if trio.current_time() > deadline:
            raise CannotListen(what, address, socket.gaierror(answer.problem))
        if answer.problem != logged:
            log.info("waiting up to %g s to listen for %s on %s: %s", NAME_TIMEOUT, what, address, answer.problem)
            logged = answer.problem
        await trio.sleep(NAME_RETRY)
