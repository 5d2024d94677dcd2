"""The network between the members of a local cluster, which can be partitioned and slowed down without root rights.

    async with open_network({1: 2281, 2: 2282, 3: 2283}) as network:
        network.address(2)                  # the address of member 2 that all members are given
        network.partition([1], [2, 3])
        network.heal()
        network.delay(0.05)                 # seconds for all data between members

Each member is reached through a forwarder, which copies bytes in both directions. The forwarder learns which member
connects from the hello that comes first (`coord.server.peers.handshake`). During a partition the forwarder holds the
data back: nothing arrives, no connection is reset, and new connections get no answer. This is like a pulled cable, and
unlike a process that dies. After `heal`, the held data is delivered, as TCP would retransmit it; connections that were
attempted meanwhile are closed, so that members connect again. A partition can be one-way.

Only members are partitioned from each other. Clients still reach all members; members in a minority refuse their
sessions. TLS between members hides the hello, so their links can be delayed, but not partitioned.
"""

from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

import trio

from coord.server.peers.handshake import TLS_MAGIC, parse_sender
from coord.testing.local.ports import LOOPBACK

PIECE_BYTES: Final = 65536
MAX_PIECES_IN_FLIGHT: Final = 1024  # for one connection; it limits memory, and no delayed link reaches it


class Network:
    """The forwarders between members. Created by `open_network`."""

    def __init__(self, nursery: trio.Nursery) -> None:
        """Create a network without members. The forwarders run in `nursery`."""
        self._nursery = nursery
        self._addresses: dict[int, str] = {}
        self._directions: defaultdict[tuple[int, int], _Direction] = defaultdict(_Direction)
        """State of each direction, by the ids of the sending and the receiving member."""
        self._delay = 0.0
        """Seconds by which data is delayed in each direction."""
        self._has_seen_tls = False

    async def add(self, member: int, peer_port: int) -> None:
        """Add a member that listens, or will listen, on this port."""
        (listener,) = await trio.open_tcp_listeners(0, host=LOOPBACK)
        self._addresses[member] = f"{LOOPBACK}:{listener.socket.getsockname()[1]}"
        self._nursery.start_soon(trio.serve_listeners, partial(self._forward, member, peer_port), [listener])

    def address(self, member: int) -> str:
        """Return the address of the member's forwarder, at which other members reach the member."""
        return self._addresses[member]

    def partition(self, *sides: Collection[int], one_way: bool = False) -> None:
        """Partition the network: members on different sides no longer reach each other. Other members are unaffected.

        With `one_way`, only the data from each side to the sides after it in the arguments is held back.

        Raises `RuntimeError` if members use TLS, and `ValueError` for fewer than two sides or an unknown member.
        """
        if len(sides) < 2:
            raise ValueError("a partition has two or more sides, such as partition({1}, {2, 3})")
        for side in sides:
            for member in side:
                if member not in self._addresses:
                    raise ValueError(f"there is no member {member!r}: the members are {list(self._addresses)}")
        if self._has_seen_tls:
            raise RuntimeError("cannot partition members that use TLS: start the cluster without peer_tls")
        for number, side in enumerate(sides):
            for other in sides[number + 1 :]:
                self._cut(side, other)
                if not one_way:
                    self._cut(other, side)

    def isolate(self, member: int) -> None:
        """Partition one member from all others."""
        self.partition([member], [other for other in self._addresses if other != member])

    def heal(self) -> None:
        """Remove all partitions."""
        for direction in self._directions.values():
            direction.open()

    def delay(self, seconds: float) -> None:
        """Delay all data between members by `seconds` in each direction. 0 ends the delay.

        The delay changes neither the order of the data nor the throughput. Data that is already on its way keeps its
        delay.
        """
        self._delay = seconds

    def _cut(self, senders: Collection[int], receivers: Collection[int]) -> None:
        for sender in senders:
            for receiver in receivers:
                self._directions[sender, receiver].cut()

    async def _forward(self, receiver: int, port: int, dialler: trio.SocketStream) -> None:
        """Forward one connection until both ends have closed it or it is broken."""
        with dialler.socket:
            # Read enough of the hello to learn which member is dialling.
            beginning = b""
            while (sender := parse_sender(beginning)) is None:
                piece = await _receive(dialler)
                if not piece:
                    return
                beginning += piece
            self._has_seen_tls |= beginning.startswith(TLS_MAGIC)

            # During a partition, leave the dial unanswered. Close it after the partition, so that the member redials.
            there = self._directions[sender, receiver]
            back = self._directions[receiver, sender]
            if not (there.is_open and back.is_open):  # connecting needs packets in both directions
                await there.wait_until_open()
                await back.wait_until_open()
                return

            try:
                acceptor = await trio.open_tcp_stream(LOOPBACK, port)
            except OSError:  # the member does not listen
                return
            with acceptor.socket:
                async with trio.open_nursery() as pumps:
                    pumps.start_soon(self._pump, dialler, acceptor, there, beginning)
                    pumps.start_soon(self._pump, acceptor, dialler, back)

    async def _pump(
        self, source: trio.SocketStream, sink: trio.SocketStream, direction: _Direction, beginning: bytes = b""
    ) -> None:
        """Copy `beginning`, and then all data from `source` and the end of its stream, to `sink`.

        Each piece is delayed, and is held back while the direction is cut.
        """
        send, arriving = trio.open_memory_channel[tuple[float, bytes]](MAX_PIECES_IN_FLIGHT)

        async def receive() -> None:
            piece = beginning or await _receive(source)
            while piece:
                await send.send((trio.current_time() + self._delay, piece))
                piece = await _receive(source)
            await send.send((trio.current_time() + self._delay, b""))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(receive)
            # If `sink` is broken, the task for the other direction notices this, too, and closes `source`.
            with suppress(trio.BrokenResourceError):
                async for arrives_at, piece in arriving:
                    await trio.sleep_until(arrives_at)
                    await direction.wait_until_open()
                    if not piece:
                        await sink.send_eof()
                        break
                    await sink.send_all(piece)
            nursery.cancel_scope.cancel()


@asynccontextmanager
async def open_network(peer_ports: Mapping[int, int]) -> AsyncIterator[Network]:
    """Run forwarders for the members that will listen on these ports, for the duration of the scope."""
    try:
        async with trio.open_nursery() as nursery:
            network = Network(nursery)
            for member, port in peer_ports.items():
                await network.add(member, port)
            yield network
            nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        # Callers should see their own error, not the group that the nursery puts around it.
        if len(group.exceptions) == 1:
            raise group.exceptions[0] from None
        raise


class _Direction:
    """One direction between two members, open or cut."""

    def __init__(self) -> None:
        self._opened = trio.Event()
        self._opened.set()

    def cut(self) -> None:
        if self._opened.is_set():
            self._opened = trio.Event()

    def open(self) -> None:
        self._opened.set()

    async def wait_until_open(self) -> None:
        while not self._opened.is_set():  # the direction may be cut again before this task runs
            await self._opened.wait()

    @property
    def is_open(self) -> bool:
        return self._opened.is_set()


async def _receive(stream: trio.SocketStream) -> bytes:
    """Receive data; b"" at the end, also if the connection broke."""
    try:
        return bytes(await stream.receive_some(PIECE_BYTES))
    except trio.BrokenResourceError:
        return b""
