"""How the main process of a server shares the clients with its readers.

The main process accepts all clients. It passes a socket on when the first request is complete, or when TLS begins. It
keeps a share of the clients for itself (`MAIN_WEIGHT`), and passes each other client to the reader with the fewest
connections.

`SO_REUSEPORT` is not used, for three reasons. The kernel would also choose readers that hang. The limits for
connections would hold only for each process. Four-letter words would reach processes that cannot answer them.
"""

import socket
from collections.abc import Callable, Collection
from functools import partial
from typing import Final

import msgspec

from coord.frontend.frontend import Frontend
from coord.frontend.inputs import ConnectionId
from coord.platform.descriptors import UNLIMITED, max_file_descriptors, room_for_clients
from coord.readers.link import MAX_LAG_BYTES, ReaderLink
from coord.readers.messages import ToMain
from coord.server.network.hub import SocketHub
from coord.server.network.sockets import ClientSocket
from coord.server.readers.channel import Drop, End, FirstRequest, MessageSocket, Passed, Reload, Word
from coord.server.readers.reporter import Figures
from coord.server.readers.survey import SURVEYED, ReaderRecord, Running, Survey

MAX_WORDS_BYTES: Final = MAX_LAG_BYTES // 8
"""Unsent bytes for a reader above which the four-letter words of its clients get an empty answer. Otherwise long
answers could make the reader lag so far that it is replaced."""

MAIN_WEIGHT: Final = 0.8
"""Connections of the main process for each connection of a reader. The main process takes fewer connections because it
also runs Raft, writes the log, and feeds the readers."""

_FromReader = ToMain | FirstRequest | Drop | Word | Figures


class MainProcess:
    """The main process of a server with readers. Implements `coord.server.network.clients.HubProcess`."""

    def __init__(
        self, answer: Callable[[bytes], bytes], allowed_words: Collection[str], survey: Survey, frontend: Frontend
    ) -> None:
        """`answer` returns the answer to a four-letter word. It refuses words that are not in `allowed_words`."""
        self._answer = answer
        self._frontend = frontend
        self._surveyed_words = SURVEYED.intersection(allowed_words)
        self.survey = survey
        self.readers: list[RunningReader] = []
        """The readers whose channels are open. A `RunningReader` adds and removes itself."""

    def reload_secrets(self) -> None:
        """Make all readers read their certificates and passwords again."""
        for reader in list(self.readers):
            reader.messages.send(Reload().encode())

    def hand_off(self, client: ClientSocket, data: bytes, served_here: int) -> bool:
        # In an outage, a reader whose commands wait reads no requests, and could not pass on a request for the status.
        reader = None if client.is_operator or self._frontend.is_in_outage else self._choose(served_here)
        return reader is not None and reader.take(client, data)

    def answer_word(self, connection: ConnectionId, word: bytes, send: Callable[[bytes], None]) -> None:
        """Answer a word at once, or after the next round of the survey if the answer includes data of the readers."""
        if word.decode() in self._surveyed_words:
            self.survey.add(connection, word.decode(), lambda: send(self._answer(word)))
        else:
            send(self._answer(word))

    def on_opened(self, client: ClientSocket) -> None:
        pass

    def on_dropped(self, client: ClientSocket) -> None:
        self.survey.discard(client.id)
        reader = next((reader for reader in self.readers if client.id in reader.clients), None)
        if reader is not None:
            reader.drop(client.id)

    def _choose(self, served_here: int) -> "RunningReader | None":
        """Return the reader for a new client, or None if the main process should serve the client."""
        readers = [reader for reader in self.readers if reader.link.takes_clients]
        reader = min(readers, key=lambda reader: len(reader.clients), default=None)
        files = max_file_descriptors()
        if reader is None or (files != UNLIMITED and len(reader.clients) >= room_for_clients(files)):
            return None
        return reader if len(reader.clients) * MAIN_WEIGHT < served_here else None


class RunningReader:
    """The main process's end of the channel to one reader process, and the clients that this reader serves."""

    def __init__(
        self, main: MainProcess, hub: SocketHub, end: End, record: ReaderRecord, on_closed: Callable[[str], None]
    ) -> None:
        """Let `hub` serve the channel, and `main` pass clients through it, until `link` is closed.

        `on_closed` is called once, with the reason. The reason is "" if the reader has closed its end of the channel.
        """
        self._main = main
        self._admission = hub.clients.admission
        self._packets = end.packets
        self._record = record
        self._on_closed = on_closed
        self.clients: dict[ConnectionId, ClientSocket] = {}
        """The reader's connections. Their sockets are closed in the main process, but `Admission` counts them."""
        self.messages = MessageSocket(end.stream, hub.poll, _FromReader, self._on_message, self._on_lost)
        self.link = ReaderLink(self.messages.send, self._stop)
        main.readers.append(self)
        record.running = Running(self.link, self.messages.send, self.clients)

    def take(self, client: ClientSocket, data: bytes) -> bool:
        """Pass a client's socket to the reader, with the `data` that was read from it. Return False if this fails."""
        packet = msgspec.msgpack.encode(Passed(client.id, client.address, client.tls_setting, data))
        try:
            socket.send_fds(self._packets, [packet], [client.socket.fileno()])
        except OSError:  # the reader has ended, or too many sockets wait for it
            return False
        self.clients[client.id] = client
        self.link.has_clients = True
        self.link.flush()
        return True

    def drop(self, connection: ConnectionId) -> None:
        """Make the reader close one of its connections."""
        self._forget(connection)
        self.messages.send(Drop(connection).encode())

    def _forget(self, connection: ConnectionId) -> None:
        if connection in self.clients:
            self._admission.on_closed(self.clients.pop(connection))
            self.link.has_clients = bool(self.clients)
            self._main.survey.discard(connection)

    def _on_message(self, message: _FromReader) -> None:
        match message:
            case Drop(connection):
                self._forget(connection)
            case FirstRequest(connection) if connection in self.clients:
                self._admission.on_first_request(self.clients[connection])
            case FirstRequest(connection):  # the reader got the `Drop` for this connection before the socket
                self.drop(connection)
            case Word(connection, word):
                self._main.answer_word(connection, word, partial(self._send_answer, connection))
            case Figures():
                self._record.on_figures(message)
            case _:
                self.link.receive(message)

    def _send_answer(self, connection: ConnectionId, answer: bytes) -> None:
        has_room = self.messages.output.size < MAX_WORDS_BYTES
        self.messages.send(Word(connection, answer if has_room else b"").encode())

    def _on_lost(self) -> None:
        self.link.close("")

    def _stop(self, reason: str) -> None:
        self._main.readers.remove(self)
        self.messages.close()
        self._packets.close()
        self._record.on_ended()
        for connection in list(self.clients):
            self._forget(connection)
        self._on_closed(reason)
