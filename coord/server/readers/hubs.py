"""Hubs of a member with readers, and of a reader.

The member accepts all clients. It passes a socket on when the first request is complete, or when TLS begins. It keeps
a share for itself (`MEMBER_WEIGHT`), and passes the others to the reader with the fewest connections. With
`SO_REUSEPORT` the kernel would also choose readers that hang, the limits for connections would hold only for each
process, and four-letter words would reach processes that cannot answer them.
"""

import logging
import socket
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NoReturn

import msgspec

from coord.frontend.inputs import ConnectionId
from coord.platform.descriptors import max_file_descriptors, room_for_clients
from coord.readers.link import MAX_LAG_BYTES, ReaderLink
from coord.readers.messages import ToMember
from coord.replica.inputs import Input
from coord.server.configuration.settings import Limits
from coord.server.network.hub import MAX_ACCEPTED, SocketHub
from coord.server.network.sockets import ClientSocket
from coord.server.readers.channel import MAX_PACKET_BYTES, Drop, End, MessageSocket, Passed, Reload, Spoke, Word
from coord.server.readers.reporter import Figures, ToReporter
from coord.server.readers.survey import SURVEYED, ReaderRecord, Running, Survey
from coord.server.security.tls import FIRST_BYTE

log = logging.getLogger("coord.server")

MAX_WORDS_BYTES: Final = MAX_LAG_BYTES // 8
"""Unsent bytes for a reader from which its four-letter words get no answer, so that long lists cannot end its link."""

MEMBER_WEIGHT: Final = 0.8
"""Connections of the member for each one of a reader. The member also runs Raft, the log and the readers' streams."""

_FromReader = ToMember | Spoke | Drop | Word | Figures
_FromMember = ToReporter | Drop | Word | Reload


class MemberLost(Exception):
    """The member has closed the link, or has ended."""


class _ReaderHandle:
    """A reader, as its member's hub knows it."""

    link: ReaderLink
    messages: MessageSocket

    def __init__(self, packets: socket.socket, record: ReaderRecord) -> None:
        self.record = record
        self.packets = packets
        self.clients: dict[ConnectionId, ClientSocket] = {}
        """Its connections. Their sockets are closed in the member, but `Admission` counts them."""

    def send_word(self, connection: ConnectionId, answer: bytes) -> None:
        has_room = self.messages.output.size < MAX_WORDS_BYTES
        self.messages.send(Word(connection, answer if has_room else b"").encode())


class MemberHub(SocketHub):
    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._readers: list[_ReaderHandle] = []
        self.survey = Survey()

    def add_reader(self, end: End, record: ReaderRecord, on_closed: Callable[[str], None]) -> ReaderLink:
        """Serve the member's end of a channel. `on_closed` is called once, with the reason, which is "" if the reader
        has closed its end."""
        reader = _ReaderHandle(end.packets, record)

        def stop(reason: str) -> None:
            self._readers.remove(reader)
            reader.messages.close()
            reader.packets.close()
            record.on_ended()
            self.dropped_connections += len(reader.clients)
            for connection in list(reader.clients):
                self._forget(reader, connection)
            on_closed(reason)

        on_message = partial(self._on_message, reader)
        reader.messages = MessageSocket(end.stream, self._links, _FromReader, on_message, lambda: reader.link.close(""))
        reader.link = ReaderLink(reader.messages.send, stop)
        self._readers.append(reader)
        record.running = Running(reader.link, reader.messages.send, reader.clients)
        return reader.link

    @property
    def connections(self) -> int:
        return super().connections + sum(len(reader.clients) for reader in self._readers)

    def reload_certificates(self) -> None:
        super().reload_certificates()
        for reader in list(self._readers):
            reader.messages.send(Reload().encode())

    def drop(self, client: ClientSocket) -> None:
        super().drop(client)
        self.survey.discard(client.id)
        for reader in self._readers:
            if client.id in reader.clients:
                self._forget(reader, client.id)
                reader.messages.send(Drop(client.id).encode())
                break

    def _open(self, client: ClientSocket, data: bytes, batch: list[Input]) -> None:
        if client.tls is not None or not self._pass_on(client, data, self._admission.spoke):
            super()._open(client, data, batch)

    def _start_tls(self, client: ClientSocket, data: bytes) -> None:
        is_valid = self.certificates is not None and data.startswith(FIRST_BYTE)
        if not is_valid or not self._pass_on(client, data, self._admission.starts_tls):
            super()._start_tls(client, data)

    def _answer_word(self, client: ClientSocket, word: bytes) -> None:
        _await_answer(self, client, word)
        self._answer_soon(client.id, word, partial(self._send_last, client))

    def _answer_soon(self, connection: ConnectionId, word: bytes, send: Callable[[bytes], None]) -> None:
        """Answer a word at once, or after a round of the survey if the connection is still open then."""

        def answer() -> None:
            send(self.words.answer(word) or b"")

        if word.decode() in SURVEYED and word not in self.words.forbidden:
            self.survey.add(connection, word.decode(), answer)
        else:
            answer()

    def _choose(self) -> _ReaderHandle | None:
        """Return the reader for a new client, or None if the member serves it."""
        readers = [reader for reader in self._readers if reader.link.takes_clients]
        reader = min(readers, key=lambda reader: len(reader.clients), default=None)
        own = len(self._clients) - len(self._expiring)
        files = max_file_descriptors()
        if reader is None or (files >= 0 and len(reader.clients) >= room_for_clients(files)):
            return None
        return reader if len(reader.clients) * MEMBER_WEIGHT < own else None

    def _pass_on(self, client: ClientSocket, data: bytes, admit: Callable[[ClientSocket], None]) -> bool:
        """Pass a client to a reader, and call `admit`. Return False if the member serves the client."""
        reader = None if client.is_operator else self._choose()
        if reader is None:
            return False
        packet = msgspec.msgpack.encode(Passed(client.id, client.address, client.tls_setting, data))
        try:
            socket.send_fds(reader.packets, [packet], [client.socket.fileno()])
        except OSError:  # the reader has ended, or many sockets wait for it
            return False
        del self._clients[client.id], self._expiring[client.id]
        self._gate.clients.remove(client.socket)
        client.close()
        admit(client)
        if reader.link.is_closed:  # noticed when `admit` dropped another of its clients
            self._admission.left(client)
            return True
        reader.clients[client.id] = client
        reader.link.has_clients = True
        reader.link.flush()
        return True

    def _forget(self, reader: _ReaderHandle, connection: ConnectionId) -> None:
        if connection in reader.clients:
            self._admission.left(reader.clients.pop(connection))
            reader.link.has_clients = bool(reader.clients)
            self.survey.discard(connection)

    def _on_message(self, reader: _ReaderHandle, message: _FromReader) -> None:
        match message:
            case Drop(connection):
                self._forget(reader, connection)
            case Spoke(connection) if connection in reader.clients:
                self._admission.spoke(reader.clients[connection])
            case Spoke(connection):  # our `Drop` has overtaken the socket
                reader.messages.send(Drop(connection).encode())
            case Word(connection, word):
                self._answer_soon(connection, word, partial(reader.send_word, connection))
            case Figures():
                reader.record.on_figures(message)
            case _:
                reader.link.receive(message)


class ReaderHub(SocketHub):
    """Its methods raise `MemberLost`."""

    def __init__(self, limits: Limits, member: MemberHub, end: End, on_message: Callable[[ToReporter], None]) -> None:
        """`member`: the forked copy of the member's hub, whose sockets are closed."""
        super().__init__(limits, member.words, member.certificates)
        self._packets = end.packets
        self._to_reader = on_message
        self.messages = MessageSocket(end.stream, self._links, _FromMember, self._on_message, _raise_lost)
        self._gate.clients.add(end.packets, self)  # packets contain requests, so back-pressure applies to them

    def on_readable(self, batch: list[Input]) -> int:
        """Take over the sockets that the member has passed."""
        taken = 0
        for _ in range(MAX_ACCEPTED):
            try:
                packet, files, _, _ = socket.recv_fds(self._packets, MAX_PACKET_BYTES, 1)
            except BlockingIOError:
                break
            except ConnectionError:
                raise MemberLost from None
            if not packet:
                raise MemberLost
            passed = msgspec.msgpack.decode(packet, type=Passed)
            if not files:  # no descriptor was left, and the kernel has closed the socket
                log.warning("refused a client from %s: raise the limit of open files (ulimit -n)", passed.address)
                self.messages.send(Drop(passed.connection).encode())
                continue
            sock = socket.socket(fileno=files[0])
            sock.setblocking(False)
            client = self._add_client(sock, passed.connection, passed.address, passed.tls_setting)
            taken += self.introduce(client, passed.data, batch)
        return taken

    def on_writable(self) -> int:
        raise AssertionError("never registered for writing")

    def drop(self, client: ClientSocket) -> None:
        if client.id in self._clients:
            self.messages.send(Drop(client.id).encode())  # first: the client may reconnect at once, at a limit
        super().drop(client)

    def _open(self, client: ClientSocket, data: bytes, batch: list[Input]) -> None:
        super()._open(client, data, batch)
        if client.tls is not None:
            self.messages.send(Spoke(client.id).encode())

    def _answer_word(self, client: ClientSocket, word: bytes) -> None:
        _await_answer(self, client, word)
        self.messages.send(Word(client.id, word).encode())

    def _on_message(self, message: _FromMember) -> None:
        match message:
            case Drop(connection):
                if connection in self._clients:
                    client = self._clients[connection]
                    (self.lose if client.is_known else self.drop)(client)  # only `lose` counts a dropped connection
            case Word(connection, answer):
                if connection in self._clients:
                    self._send_last(self._clients[connection], answer)
            case Reload():
                self.reload_certificates()
            case _:
                self._to_reader(message)


def _await_answer(hub: SocketHub, client: ClientSocket, word: bytes) -> None:
    """Stop reading from a client whose word is answered later."""
    client.first_bytes = word  # a socket with an error is still read, and its further bytes must not begin a session
    client.is_paused = True
    hub.want_write(client, bool(client.output.size))


def _raise_lost() -> NoReturn:
    raise MemberLost
