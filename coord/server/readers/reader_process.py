"""The sockets and the main loop of a reader process.

A reader accepts no connections. It receives its clients' sockets from the main process, and reports their ends, because
the main process enforces the limits for connections. It also passes four-letter words to the main process. Only TLS
clients send those to a reader: the main process recognizes a word in plain text before it passes a socket on.
"""

import logging
import socket
from collections.abc import Callable
from typing import Final, NoReturn

import msgspec
import trio

from coord.frontend.inputs import ConnectionId
from coord.platform.clock import monotonic
from coord.readers.reader import Start
from coord.replica.inputs import Input
from coord.server.configuration.settings import Limits, Settings
from coord.server.network.acceptor import MAX_ACCEPTED
from coord.server.network.hub import SocketHub
from coord.server.network.sockets import ClientSocket
from coord.server.readers.channel import MAX_PACKET_BYTES, Drop, End, FirstRequest, MessageSocket, Passed, Reload, Word
from coord.server.readers.reporter import Reporter, ToReporter
from coord.server.security.kerberos import kerberos_logins
from coord.server.security.secrets import Secrets
from coord.tree.machine import Machine

log = logging.getLogger("coord.server")

MAX_UNSENT_BYTES: Final = 1024 * 1024
"""Unsent output for the main process above which the reader reads nothing from its clients."""

_FromMain = ToReporter | Drop | Word | Reload


class MainProcessLost(Exception):
    """The main process has closed the channel, or has ended."""


async def serve_clients(
    settings: Settings,
    secrets: Secrets,
    start: Start,
    machine: Machine,
    end: End,
    published: Callable[[], int],
) -> None:
    """Run the turns of a reader until `MainProcessLost` is raised.

    `published` returns the index that the main process has written to the shared memory.
    """
    kerberos = kerberos_logins(settings.kerberos, lambda result: hub.post(result))  # noqa: PLW0108 - set below
    reporter = Reporter(start, machine, published, kerberos)
    reader, outbox = reporter.reader, reporter.reader.uplink.outbox
    process = ReaderProcess(settings.limits, secrets, end, reporter.receive)
    hub: SocketHub = process.hub
    messages = process.messages
    async with trio.open_nursery() as nursery:
        for each in secrets.for_clients:
            nursery.start_soon(each.watch_files)
        while True:
            take_clients = not reader.is_congested and messages.output.size <= MAX_UNSENT_BYTES
            inputs = await hub.gather(reader.next_deadline(), take_clients)
            replies = reader.turn(inputs, monotonic())
            if reporter.is_due:
                outbox.insert(0, reporter.take_figures(hub.clients).encode())
            if outbox:
                messages.send(b"".join(outbox))
                outbox.clear()
            hub.reply(replies)


class ReaderProcess:
    """A reader's hub and its end of the channel. Implements `coord.server.network.clients.HubProcess`.

    Each method, and each method of the hub, may raise `MainProcessLost`.
    """

    def __init__(self, limits: Limits, secrets: Secrets, end: End, on_message: Callable[[ToReporter], None]) -> None:
        """`on_message` receives the main process's messages that do not concern the sockets."""
        self._secrets = secrets
        self._packets = end.packets
        self._to_reporter = on_message
        self._unanswered: dict[ConnectionId, Callable[[bytes], None]] = {}
        """For each connection that waits for the answer to a four-letter word, the function that sends the answer."""
        self.hub = SocketHub(limits, self, secrets.certificates)
        self.messages = MessageSocket(end.stream, self.hub.poll, _FromMain, self._on_message, _raise_lost)
        self.hub.clients.poll.add(end.packets, self)  # packets contain requests, so back-pressure applies to them

    # -- called by the hub's `ClientSockets`

    def hand_off(self, client: ClientSocket, data: bytes, served_here: int) -> bool:
        return False

    def answer_word(self, connection: ConnectionId, word: bytes, send: Callable[[bytes], None]) -> None:
        self._unanswered[connection] = send
        self.messages.send(Word(connection, word).encode())

    def on_opened(self, client: ClientSocket) -> None:
        if client.tls is not None:  # the main process has seen the first request of each plain connection itself
            self.messages.send(FirstRequest(client.id).encode())

    def on_dropped(self, client: ClientSocket) -> None:
        # The message precedes the closing of the socket, because the client may reconnect at once and meet a limit.
        self.messages.send(Drop(client.id).encode())
        self._unanswered.pop(client.id, None)

    # -- called for the channel

    def on_readable(self, batch: list[Input]) -> int:
        """Take over the sockets that the main process has passed."""
        clients, taken = self.hub.clients, 0
        for _ in range(MAX_ACCEPTED):
            try:
                packet, files, _, _ = socket.recv_fds(self._packets, MAX_PACKET_BYTES, 1)
            except BlockingIOError:
                break
            except ConnectionError:
                raise MainProcessLost from None
            if not packet:
                raise MainProcessLost
            passed = msgspec.msgpack.decode(packet, type=Passed)
            if not files:  # no file descriptor was left, so the kernel has closed the socket
                log.warning("refused a client from %s: raise the limit of open files (ulimit -n)", passed.address)
                self.messages.send(Drop(passed.connection).encode())
                continue
            sock = socket.socket(fileno=files[0])
            sock.setblocking(False)
            client = clients.add(sock, passed.connection, passed.address, passed.tls_setting)
            taken += clients.on_first_bytes(client, passed.data, batch)
        return taken

    def on_writable(self) -> int:
        raise AssertionError("the socket for packets is never registered for writing")

    def _on_message(self, message: _FromMain) -> None:
        match message:
            case Drop(connection):
                self._drop(connection)
            case Word(connection, answer):
                if connection in self._unanswered:
                    self._unanswered.pop(connection)(answer)
            case Reload():
                for each in self._secrets.for_clients:
                    each.reload()
            case _:
                self._to_reporter(message)

    def _drop(self, connection: ConnectionId) -> None:
        clients = self.hub.clients
        client = clients.get(connection)
        if client is None:
            return
        if client.is_known:
            clients.lose(client)
        else:
            clients.drop(client)  # a connection without a first request does not count in `dropped_connections`


def _raise_lost() -> NoReturn:
    raise MainProcessLost
