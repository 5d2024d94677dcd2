"""Members that have real links and sockets, but no replica."""

import logging
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass

import trio

from coord.core.raft.membership import UNKNOWN_MEMBERSHIP, Configuration, MemberInfo, Membership
from coord.core.raft.messages import NewerTerm
from coord.core.raft.types import BEFORE_FIRST, Index, MemberId, Term
from coord.core.replica.inputs import DataLost, Removed
from coord.core.replica.messages import Forward, PeerMessage
from coord.server.peers.codec import decode_frame, encode_frame
from coord.server.peers.handshake import SUPPORTED_VERSIONS, HandshakeState, KnownData, LinkHello, encode_verdict
from coord.server.peers.links import Links, LinkState
from coord.server.security.tls import StartTls, TlsConnection
from coord_protocol.address import Address
from coord_protocol.frames import FrameSplitter
from tests.server.peers.handshakes import ONE, THREE, TWO

HOST = "127.0.0.1"
CONSENT = encode_verdict(None)
TEST_TIMEOUT = 20.0  # seconds; only a failing test waits this long
TALK: list[PeerMessage] = [NewerTerm(Term(3)), Forward(b"a block")]

Certified = Callable[..., StartTls | None]
"""Type of the fixture `certified`."""


class Journal(logging.Handler):
    """Collects the log lines of the links."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: list[str] = []
        self._news = trio.Event()

    def emit(self, record: logging.LogRecord) -> None:
        self.lines.append(f"{record.levelname} {record.getMessage()}")
        self._news.set()
        self._news = trio.Event()

    async def wait_for(self, *parts: str) -> None:
        """Wait until a line contains all these parts."""
        with trio.fail_after(TEST_TIMEOUT):
            while not self.matching(*parts):
                await self._news.wait()

    def matching(self, *parts: str) -> list[str]:
        return [line for line in self.lines if all(part in line for part in parts)]


@dataclass
class Link:
    """A link that the hub received."""

    member: MemberId
    socket: socket.socket
    gone: trio.Event
    tls: TlsConnection | None

    async def send(self, messages: list[PeerMessage]) -> None:
        await trio.lowlevel.wait_writable(self.socket)
        self.socket.sendall(encode_frame(messages))

    async def receive(self) -> list[PeerMessage]:
        """Return the first frame."""
        splitter = FrameSplitter()
        while True:
            await trio.lowlevel.wait_readable(self.socket)
            data = self.socket.recv(4096)
            assert data, "the other side closed the link"
            for frame in splitter.feed(data):
                return decode_frame(frame)

    def is_closed(self) -> bool:
        try:
            return not self.socket.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            return False
        except OSError:
            return True

    def lose(self) -> None:
        """Lose the link, as the hub does when the connection breaks."""
        self.socket.close()
        self.gone.set()


def hello(sender: MemberId, receiver: MemberId, incarnation: int = 1) -> bytes:
    """Return the whole handshake of a member without credentials."""
    return LinkHello(SUPPORTED_VERSIONS, 0, sender, receiver, incarnation, 1, BEFORE_FIRST).encode() + CONSENT


class Member:
    """A member with links and their hub, and nothing else. It listens from the start, and accepts links while `run` is
    active."""

    def __init__(self, member: MemberId, listener: trio.SocketListener, cluster: int) -> None:
        self.id = member
        self.listener = listener
        self.cluster = cluster
        self.incarnation = 5
        self.wildcard_for = ""
        """Its own entry in `members`, if it listens on a wildcard."""
        self.initial_addresses: dict[MemberId, str] = {}
        """The setting `members`."""
        self.membership = UNKNOWN_MEMBERSHIP
        self.credentials: StartTls | None = None
        self.links: list[Link] = []
        self.directories: dict[MemberId, int] = {}
        """Data directories that other members have announced. The directory of each `Member` is 1."""
        self.losses = 0
        """Number of times that this member was told that it has lost data."""
        self.problem_with: Callable[[MemberId], str] = lambda member: ""
        self._news, self._adopted = trio.open_memory_channel[Link](100)
        self._on_members_changed: Callable[[], None] = lambda: None

    @property
    def address(self) -> str:
        return at(self.listener)

    @property
    def standing(self) -> list[MemberId]:
        """Members with a link to this one. First detects links that the other side has closed."""
        for link in self.links:
            if not link.gone.is_set() and link.is_closed():
                link.lose()
        return [link.member for link in self.links if not link.gone.is_set()]

    def adopt_peer(self, member: MemberId, sock: socket.socket, tls: TlsConnection | None = None) -> trio.Event:
        self.drop_peer(member)
        link = Link(member, sock, trio.Event(), tls)
        self.links.append(link)
        self._news.send_nowait(link)
        return link.gone

    def drop_peer(self, member: MemberId) -> None:
        for link in self.links:
            if link.member == member and not link.gone.is_set():
                link.lose()

    async def next_link(self) -> Link:
        with trio.fail_after(TEST_TIMEOUT):
            return await self._adopted.receive()

    def learn(self, index: int, configuration: Configuration) -> None:
        """Set a new configuration, as if it came with the log."""
        self.membership = Membership(Index(index), configuration)
        self._on_members_changed()

    def handshake_state(self) -> HandshakeState:
        return HandshakeState(
            self.id,
            self.incarnation,
            1,
            self.cluster,
            self.membership,
            lambda one: KnownData(self.directories.get(one, 0), 0),
            self.wildcard_for or self.address,
        )

    def _count_loss(self, report: DataLost | Removed) -> None:
        self.losses += isinstance(report, DataLost)

    async def run(self, join: str = "") -> None:
        state = LinkState()
        links = Links(
            self.handshake_state, self, state, join, lambda: self.credentials, self._count_loss, self.initial_addresses
        )
        self._on_members_changed, self.problem_with = links.members_changed, state.problem_with
        await links.run(self.listener, has_wildcard=bool(self.wildcard_for))


@asynccontextmanager
async def member(number: MemberId, cluster: int = 0, port: int = 0) -> AsyncIterator[Member]:
    (listener,) = await trio.open_tcp_listeners(port, host=HOST)
    async with listener:
        one = Member(number, listener, cluster)
        yield one
        for link in one.links:
            link.socket.close()


def configuration(*members: Member, **others: str) -> Configuration:
    """Return a configuration with these members and their addresses; `others` gives further addresses by name."""
    addresses = {one.id: one.address for one in members}
    addresses |= {{"one": ONE, "two": TWO, "three": THREE}[name]: address for name, address in others.items()}
    return Configuration(tuple(sorted(addresses)), infos=tuple(MemberInfo(*each) for each in sorted(addresses.items())))


@asynccontextmanager
async def running(*members: Member, **others: str) -> AsyncIterator[trio.Nursery]:
    """Run these members until the block ends. Their configuration also contains `others`."""
    with trio.fail_after(TEST_TIMEOUT):
        async with trio.open_nursery() as nursery:
            for one in members:
                one.learn(0, configuration(*members, **others))
                nursery.start_soon(one.run)
            yield nursery
            nursery.cancel_scope.cancel()


def at(listener: trio.SocketListener) -> str:
    return str(Address(*listener.socket.getsockname()))


async def dial(address: str) -> trio.SocketStream:
    return await trio.open_tcp_stream(*Address.parse(address))


async def rest_of(stream: trio.SocketStream) -> bytes:
    """Return all bytes until the other side closes."""
    return b"".join([piece async for piece in stream])
