"""Thousands of idle clients: they ping, keep watches, and reconnect all at once when their server dies.

They run in processes of their own, because of the limit of open files, and so that they do not delay the load
generator.
"""

import multiprocessing
import resource
import select
import socket
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from ctypes import Structure, c_long
from dataclasses import dataclass, field
from typing import Final

from coord.cli.bench.load import CONNECTS_AT_ONCE, GREETING_BYTES, LoadError
from coord_protocol.address import Address
from coord_protocol.frames import PING_XID, REPLY_HEADER, REQUEST_HEADER, SET_WATCHES_XID, FrameSplitter, frame
from coord_protocol.requests import ConnectRequest, ConnectResponse, OpCode, SetWatches

TIMEOUT_MS: Final = 10_000  # kazoo's default
PING_INTERVAL: Final = TIMEOUT_MS / 3000
TICK: Final = 0.005  # seconds between two groups of pings
PER_PROCESS: Final = 10_000
PER_ADDRESS: Final = 1000  # below `limits.max_connections_per_address`, and far below the number of ports
CROWD_TIMEOUT: Final = 60.0

_PING: Final = frame(REQUEST_HEADER.pack(PING_XID, OpCode.PING))


class Crowd:
    """The processes of the clients, as their parent sees them."""

    def __init__(self) -> None:
        self.parts: dict[multiprocessing.process.BaseProcess, _Counter] = {}

    @property
    def arrivals(self) -> int:
        """Number of connections that got their session and their watches, including lost ones."""
        if not all(process.is_alive() for process in self.parts):
            raise LoadError("a process of idle clients has failed: see its error above")
        return sum(counter.arrivals for counter in self.parts.values())

    def await_arrivals(self, count: int) -> None:
        deadline = time.monotonic() + CROWD_TIMEOUT
        while self.arrivals < count:
            if time.monotonic() > deadline:
                raise LoadError(
                    f"{count - self.arrivals} clients have no session after {CROWD_TIMEOUT:g} s: see ulimit -Hn"
                )
            time.sleep(TICK)


@contextmanager
def connect_crowd(addresses: Sequence[Address], clients: int, watches_each: int) -> Iterator[Crowd]:
    """Connect client n to server n modulo their number. At the end the clients disappear without closing their
    sessions."""
    context = multiprocessing.get_context("spawn")
    crowd = Crowd()
    with ExitStack() as stack:
        for first in range(0, clients, PER_PROCESS):
            counter = context.RawValue(_Counter)
            numbers = range(first, min(first + PER_PROCESS, clients))
            process = context.Process(target=_run, args=(addresses, numbers, watches_each, counter))
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
            crowd.parts[process] = counter
        crowd.await_arrivals(clients)
        yield crowd


class _Counter(Structure):
    _fields_ = (("arrivals", c_long),)


@dataclass(slots=True)
class _Client:
    number: int
    target: int
    """Index of its server."""
    set_watches: bytes
    session: int = 0
    password: bytes | None = bytes(16)
    has_session: bool = False
    """Whether the handshake of its current connection is answered."""
    sock: socket.socket = field(init=False)
    splitter: FrameSplitter = field(init=False)


class _Clients:
    """The clients of one process."""

    def __init__(self, addresses: Sequence[Address], counter: _Counter) -> None:
        self._addresses = addresses
        self._counter = counter
        self._epoll = select.epoll()
        self._by_file: dict[int, _Client] = {}

    def connect(self, client: _Client) -> None:
        sock = client.sock = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        client.splitter, client.has_session = FrameSplitter(), False
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_BIND_ADDRESS_NO_PORT, 1)
        sock.bind((f"127.1.{client.number // PER_ADDRESS}.1", 0))
        sock.connect_ex(self._addresses[client.target])
        self._by_file[sock.fileno()] = client
        self._epoll.register(sock, select.EPOLLOUT)

    def turn(self) -> None:
        for file, events in self._epoll.poll(TICK):
            client = self._by_file[file]
            try:
                if events & select.EPOLLOUT:
                    self._greet(client)
                else:
                    self._receive(client)
            except ConnectionError:
                del self._by_file[file]
                client.sock.close()
                servers = len(self._addresses)
                client.target = (client.target + 1 + client.number // servers % (servers - 1)) % servers
                self.connect(client)

    def _greet(self, client: _Client) -> None:
        client.sock.setblocking(True)  # from now on it is read only when it is ready
        client.sock.sendall(frame(ConnectRequest(0, 0, TIMEOUT_MS, client.session, client.password, False).encode()))
        self._epoll.modify(client.sock, select.EPOLLIN)

    def _receive(self, client: _Client) -> None:
        data = client.sock.recv(GREETING_BYTES)
        if not data:
            raise ConnectionResetError
        for reply in client.splitter.feed(data):
            if client.has_session:
                xid, _, code = REPLY_HEADER.unpack_from(reply)
                if code:
                    raise LoadError(f"client {client.number} got error {code}: see the limits in the server's log")
                self._counter.arrivals += xid == SET_WATCHES_XID
                continue
            answer = ConnectResponse.decode(reply)
            if not answer.session_id:
                raise LoadError(f"the session of client {client.number} has expired: is the machine overloaded?")
            client.session, client.password, client.has_session = answer.session_id, answer.password, True
            client.sock.sendall(client.set_watches)


def _run(addresses: Sequence[Address], numbers: range, watches_each: int, counter: _Counter) -> None:
    """Run clients until the parent process ends. Their pings are spread evenly over the interval."""
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    parent = multiprocessing.parent_process()
    assert parent is not None
    sockets = _Clients(addresses, counter)
    clients = [_Client(number, number % len(addresses), _set_watches(number, watches_each)) for number in numbers]
    started = pinged = 0
    begin = time.monotonic()
    while parent.is_alive():
        while started < min(len(clients), counter.arrivals + CONNECTS_AT_ONCE):
            sockets.connect(clients[started])
            started += 1
        sockets.turn()
        due = (time.monotonic() - begin) // TICK * TICK / PING_INTERVAL * len(clients)
        while pinged < due:
            client = clients[pinged % len(clients)]
            pinged += 1
            if client.has_session:
                with suppress(ConnectionError):  # the next turn reconnects
                    client.sock.sendall(_PING)


def _set_watches(number: int, count: int) -> bytes:
    """Return the request for `count` watches. Each has a path of its own, which takes the most memory."""
    paths = [f"/watched/{number:05d}/{watch:05d}" for watch in range(count)]
    return frame(REQUEST_HEADER.pack(SET_WATCHES_XID, OpCode.SET_WATCHES) + SetWatches(0, [], paths, []).encode())
