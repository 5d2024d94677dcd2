"""A server that makes only the system calls of a replicated service, to measure the limits of the machine.

    python -m tests.bench.bare_server DIRECTORY CLIENT_PORT LEADER_PORT leader|follower bare|tree

It has no tree, sessions, checksums, elections or timers. A setData is answered when the leader and one follower have
synced its bytes, with one batch in flight. All other requests get a constant reply at once.

With `tree`, it also does the work for a setData that no change of coord's main loop can remove, with coord's functions:
the checksums of a log record, the change of the znode on each server, and a Stat for the reply (that of the last
changed znode). Unlike coord, it sends each single write to both followers, so it is no limit for one write at a time.
"""

import select
import socket
import sys
import time
from collections import Counter, deque
from contextlib import suppress
from struct import Struct

from coord.frontend import reply_encoding
from coord.frontend.request import BODY
from coord.local.ports import LOOPBACK
from coord.storage.files import RealFiles
from coord.storage.records import EMPTY_LOG_HASH, RecordKind, encode_record
from coord.storage.wal import MIN_ZEROS_BYTES
from coord.tree.leases import Lease, Leases
from coord.tree.transactions import set_data
from coord.tree.tree import Tree
from coord.tree.znode import Znode
from coord_protocol.errors import Code
from coord_protocol.frames import LENGTH, FrameSplitter, frame
from coord_protocol.requests import ConnectResponse, OpCode

HEAD = Struct(">II")
"""Start of a frame between servers: number of the newest batch, and of the writes that are forwarded or committed."""

FOLLOWERS = 2
LOG = "log"
FILE_BYTES = 4 << 20  # overwritten in a circle
READ_BYTES = 64 * 1024
CONNECT_ATTEMPTS, CONNECT_PAUSE = 1000, 0.01
WELCOME = frame(ConnectResponse(0, 30_000, 1, bytes(16), False).encode())
REPLY_END = bytes(184)  # zxid, error code, 100 bytes of data, Stat
REPLY_START = LENGTH.pack(4 + len(REPLY_END))
SET_DATA, CLOSE_SESSION = LENGTH.pack(OpCode.SET_DATA), LENGTH.pack(OpCode.CLOSE_SESSION)


class BareServer:
    def __init__(self, directory: str, port: int, peers: list[socket.socket]) -> None:
        self._files = RealFiles(directory)
        self._files.create(LOG, FILE_BYTES)
        for offset in range(0, FILE_BYTES, MIN_ZEROS_BYTES):
            self._files.write(LOG, offset, bytes(MIN_ZEROS_BYTES))
        self._files.sync(LOG)
        self._offset = 0
        self._peers = peers
        self._listener = socket.create_server((LOOPBACK, port))
        self._epoll = select.epoll()
        self._sockets: dict[int, tuple[socket.socket, FrameSplitter]] = {}
        self._waiting: deque[tuple[socket.socket, bytes]] = deque()
        """Client and xid of each write without a reply."""
        self._data: list[bytes] = []
        """Writes that are not forwarded or proposed yet."""
        self._fresh: Counter[socket.socket | None] = Counter()
        """Their number by follower; None stands for this server."""
        self._proposed = self._fresh.copy()
        self._written = self._acknowledged = 0
        for sock in (self._listener, *peers):
            self._add(sock)

    def _add(self, sock: socket.socket) -> None:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._sockets[sock.fileno()] = sock, FrameSplitter()
        self._epoll.register(sock, select.EPOLLIN)

    def _gather(self, wait: float) -> list[tuple[socket.socket, bytes]]:
        """Serve the clients that are ready, and return the frames of peers."""
        messages = []
        for file, _ in self._epoll.poll(wait):
            sock, splitter = self._sockets[file]
            if sock is self._listener:
                client = sock.accept()[0]
                client.recv(READ_BYTES)
                client.send(WELCOME)
                self._add(client)
            elif not (data := sock.recv(READ_BYTES)):
                sock.close()
            elif sock in self._peers:
                messages += [(sock, message) for message in splitter.feed(data)]
            else:
                for request in splitter.feed(data):
                    opcode = request[4:8]
                    if opcode == SET_DATA:
                        self._waiting.append((sock, request[:4]))
                        self._data.append(request)
                        self._fresh[None] += 1
                    else:
                        sock.send(REPLY_START + request[:4] + REPLY_END)
                        if opcode == CLOSE_SESSION:
                            sock.close()
        return messages

    def _answer_and_sync(self, count: int, batches: list[bytes]) -> None:
        if data := b"".join(batches):
            self._files.write(LOG, self._offset % FILE_BYTES, data)
            self._files.start_sync(LOG)
            self._offset += len(data)
        self._answer(count)
        if data:
            self._files.sync(LOG)

    def _answer(self, count: int) -> None:
        for _ in range(count):
            client, xid = self._waiting.popleft()
            client.send(REPLY_START + xid + REPLY_END)

    def lead(self) -> None:
        while True:
            for peer, message in self._gather(-1):
                number, count = HEAD.unpack_from(message)
                self._acknowledged = max(self._acknowledged, number)
                if count:
                    self._fresh[peer] += count
                    self._data.append(message[HEAD.size :])
            if self._acknowledged == self._written and (self._proposed or self._fresh):
                committed, data = self._proposed, b"".join(self._data)
                self._proposed, self._fresh, self._data = self._fresh, Counter(), []
                self._written += bool(data)
                for peer in self._peers:
                    if data or committed[peer]:
                        peer.sendall(frame(HEAD.pack(self._written, committed[peer]) + data))
                self._answer_and_sync(committed[None], [data])

    def follow(self) -> None:
        while True:
            messages = self._gather(0 if self._acknowledged < self._written else -1)
            if self._data or self._acknowledged < self._written:
                self._peers[0].sendall(frame(HEAD.pack(self._written, len(self._data)) + b"".join(self._data)))
                self._acknowledged, self._data = self._written, []
            committed, batches = 0, []
            for _, message in messages:
                self._written, count = HEAD.unpack_from(message)
                committed += count
                batches.append(message[HEAD.size :])
            self._answer_and_sync(committed, batches)


class TreeServer(BareServer):
    def __init__(self, directory: str, port: int, peers: list[socket.socket]) -> None:
        super().__init__(directory, port, peers)
        self._tree, self._leases, self._session = Tree(), Leases(), Lease(1, 30_000)
        self._changed = self._tree.znodes["/"]
        self._committed = self._uncommitted = b""

    def _answer_and_sync(self, count: int, batches: list[bytes]) -> None:
        if batches:  # each one, even if it is empty, commits those before it
            self._committed, self._uncommitted = self._uncommitted + b"".join(batches[:-1]), batches[-1]
            records = [
                encode_record(RecordKind.ENTRY_BATCH, data, EMPTY_LOG_HASH)[0] + data for data in batches if data
            ]
            super()._answer_and_sync(count, records)

    def _answer(self, count: int) -> None:
        tree, requests, offset = self._tree, self._committed, BODY
        while offset < len(requests):
            middle = offset + 4 + LENGTH.unpack_from(requests, offset)[0]
            end = middle + 4 + LENGTH.unpack_from(requests, middle)[0]
            path = requests[offset + 4 : middle].decode()
            outcome = set_data(
                tree, self._leases, self._session, path, requests[middle + 4 : end], -1, self._written, 0
            )
            if type(outcome) is Znode:
                self._changed = outcome
            else:
                assert outcome == Code.NO_NODE, "the request was decoded correctly"
                tree.znodes[path] = self._changed  # creates are not replicated
            offset = end + 4 + BODY
        for _ in range(count):
            client, xid = self._waiting.popleft()
            client.send(reply_encoding.stat(int.from_bytes(xid), 0, self._changed))


def connect(port: int) -> socket.socket:
    for _ in range(CONNECT_ATTEMPTS):
        with suppress(ConnectionRefusedError):
            return socket.create_connection((LOOPBACK, port))
        time.sleep(CONNECT_PAUSE)
    sys.exit(f"no leader listens on port {port}: see its log")


def main(directory: str, port: str, leader_port: str, role: str, kind: str) -> None:
    server = TreeServer if kind == "tree" else BareServer
    if role == "leader":
        listener = socket.create_server((LOOPBACK, int(leader_port)))
        server(directory, int(port), [listener.accept()[0] for _ in range(FOLLOWERS)]).lead()
    else:
        server(directory, int(port), [connect(int(leader_port))]).follow()


if __name__ == "__main__":
    main(*sys.argv[1:])
