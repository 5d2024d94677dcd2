"""The network between members, tested without members: bytes are delivered or held back, and connections stay open."""

from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from coord.core.raft.types import Index, MemberId
from coord.server.peers.handshake import SUPPORTED_VERSIONS, TLS_MAGIC, LinkHello
from coord.testing.local.network import Network, open_network
from coord_protocol.address import Address

TEST_TIMEOUT = 10.0  # seconds; reached only by a failing test
HELLO = LinkHello(SUPPORTED_VERSIONS, 0, MemberId(1), MemberId(2), 1, 5, Index(0)).encode()
SILENCE = 0.05  # seconds; data that is not held back arrives much faster


class ThreeMembers:
    """Three members, of which only 2 listens. Connections that it accepts are put into `accepted`."""

    def __init__(self, network: Network, accepted: trio.MemoryReceiveChannel[trio.SocketStream]) -> None:
        self.network = network
        self.accepted = accepted
        self.sockets = ExitStack()

    async def dial(self, beginning: bytes = HELLO) -> trio.SocketStream:
        """Connect from member 1 to member 2."""
        stream = await trio.open_tcp_stream(*Address.parse(self.network.address(2)))
        self.sockets.enter_context(stream.socket)
        await stream.send_all(beginning)
        return stream

    async def link(self) -> tuple[trio.SocketStream, trio.SocketStream]:
        """Both ends of a connection from member 1 to member 2, after the hello."""
        ours, theirs = await self.dial(), await self.accepted.receive()
        assert await theirs.receive_some(len(HELLO)) == HELLO
        return ours, theirs


@asynccontextmanager
async def stage() -> AsyncIterator[ThreeMembers]:
    accept, accepted = trio.open_memory_channel[trio.SocketStream](10)

    async def take(stream: trio.SocketStream) -> None:
        with stream.socket:
            await accept.send(stream)
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, take, [listener])
        with trio.fail_after(TEST_TIMEOUT):
            # The other ports are unused.
            async with open_network({1: 1, 2: listener.socket.getsockname()[1], 3: 3}) as network:
                stage = ThreeMembers(network, accepted)
                with stage.sockets:
                    yield stage
        nursery.cancel_scope.cancel()


async def is_silent(stream: trio.SocketStream) -> bool:
    with trio.move_on_after(SILENCE) as silence:
        await stream.receive_some()
    return silence.cancelled_caught


async def test_members_with_tls_are_forwarded_but_cannot_be_partitioned() -> None:
    """The forwarder does not know the sender, so the partition would have no effect."""
    async with stage() as the:
        await the.dial(TLS_MAGIC + bytes(100))
        await the.accepted.receive()

        with pytest.raises(RuntimeError, match="cannot partition members that use TLS"):
            the.network.isolate(1)


async def test_network_forwards_bytes_and_end_both_ways() -> None:
    async with stage() as the:
        ours, theirs = await the.link()
        await ours.send_all(b"ping")
        assert await theirs.receive_some() == b"ping"
        await theirs.send_all(b"pong")
        assert await ours.receive_some() == b"pong"

        await ours.aclose()

        assert await theirs.receive_some() == b""


async def test_partition_without_effect_is_refused() -> None:
    """An application's test would otherwise pass without the fault that it means to inject."""
    async with stage() as the:
        with pytest.raises(ValueError, match="two or more sides"):
            the.network.partition([1])
        with pytest.raises(ValueError, match="no member 0"):
            the.network.partition([0], [1, 2])
        with pytest.raises(ValueError, match="no member 4"):
            the.network.isolate(4)


@pytest.mark.parametrize("sides", [([1], [2]), ([2], [1, 3]), ([1], [2], [3])])
async def test_data_sent_during_partition_arrives_after_heal(sides: tuple[list[int], ...]) -> None:
    async with stage() as the:
        ours, theirs = await the.link()

        the.network.partition(*sides)
        await ours.send_all(b"late")
        await theirs.send_all(b"late, too")
        assert await is_silent(ours)
        assert await is_silent(theirs)
        the.network.heal()

        assert await theirs.receive_some() == b"late"
        assert await ours.receive_some() == b"late, too"


async def test_delayed_data_arrives_in_order_at_full_rate() -> None:
    """A hundred pieces that are sent one after another arrive after one delay, not after a hundred."""
    pieces = [b"%04d" % number for number in range(100)]
    async with stage() as the:
        ours, theirs = await the.link()
        the.network.delay(SILENCE)

        begin = trio.current_time()
        for piece in pieces:
            await ours.send_all(piece)
            await trio.sleep(0)  # so that the network receives them one by one
        received = await theirs.receive_some()
        first_after = trio.current_time() - begin
        while len(received) < 4 * len(pieces):
            received += await theirs.receive_some()

        assert received == b"".join(pieces)
        assert first_after >= SILENCE
        assert trio.current_time() - begin < len(pieces) * SILENCE / 2


async def test_closed_connection_is_not_noticed_during_partition() -> None:
    async with stage() as the:
        ours, theirs = await the.link()

        the.network.isolate(2)
        theirs.socket.close()
        assert await is_silent(ours)
        the.network.heal()

        assert await ours.receive_some() == b""


async def test_member_on_no_side_reaches_all() -> None:
    async with stage() as the:
        ours, theirs = await the.link()

        the.network.partition([1], [3])

        await ours.send_all(b"on time")
        assert await theirs.receive_some() == b"on time"


async def test_partition_can_be_one_way() -> None:
    async with stage() as the:
        ours, theirs = await the.link()

        the.network.partition([1], [2], one_way=True)

        await ours.send_all(b"late")
        await theirs.send_all(b"on time")
        assert await ours.receive_some() == b"on time"
        assert await is_silent(theirs)


async def test_connection_attempt_during_partition_fails_and_next_succeeds() -> None:
    async with stage() as the:
        the.network.isolate(1)
        vain = await the.dial()
        await vain.send_all(b"a frame")
        await wait_all_tasks_blocked(SILENCE)
        with pytest.raises(trio.WouldBlock):
            the.accepted.receive_nowait()

        the.network.heal()

        with suppress(trio.BrokenResourceError):  # the kernel resets a connection whose data was not read
            assert await vain.receive_some() == b""
        ours, theirs = await the.link()
        await ours.send_all(b"hello")
        assert await theirs.receive_some() == b"hello"
