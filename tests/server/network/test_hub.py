"""The hub with real sockets: input, output, and limits that protect clients from each other."""

import contextlib
import os
import resource
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from time import monotonic, sleep

import pytest
import trio

from coord.core.frontend.inputs import Closed, ConnectionId, Drained, Opened, Received, Replies
from coord.core.raft.messages import NewerTerm
from coord.core.raft.types import MemberId, Term
from coord.core.replica.inputs import SENDING_INTERVAL, FromPeer, Input, PeerLost, PeerSending, PeerUp, Persisted
from coord.core.replica.messages import Forward
from coord.server.network import hub
from coord.server.network.hub import InputQueue
from coord.server.peers.codec import encode_frame
from tests.server.listening_hub import FIRST_REQUEST, LONG_ANSWER, ListeningHub, is_closed, listening_hub
from tests.waiting import WAIT_TIMEOUT

ME = MemberId(1)
OTHER = MemberId(2)


async def test_hub_receives_and_sends_bytes() -> None:
    async with listening_hub() as one:
        with one.client() as sock:
            sock.sendall(FIRST_REQUEST + b"hello")
            opened, received = await one.gather()
            assert opened == Opened(ConnectionId(1), "127.0.0.1")
            assert received == Received(ConnectionId(1), FIRST_REQUEST + b"hello")
            one.hub.reply(Replies([(ConnectionId(1), b"answer")], []))
            assert sock.recv(100) == b"answer"
            one.hub.reply(Replies([(ConnectionId(1), b"bye")], [ConnectionId(1)]))
            assert sock.recv(100) == b"bye"
            assert is_closed(sock)


async def test_disconnected_client_is_reported_once() -> None:
    async with listening_hub() as one:
        with one.client() as sock:
            sock.sendall(FIRST_REQUEST)
            await one.gather()
        assert await one.gather() == [Closed(ConnectionId(1))]
        assert one.hub.clients.admission.count == 0
        one.hub.reply(Replies([(ConnectionId(1), b"too late")], [ConnectionId(1)]))
        assert await one.gather() == []


def read_all(sock: socket.socket, size: int) -> None:
    while size:
        piece = sock.recv(min(size, 1 << 20))
        assert piece, "it ends early"
        size -= len(piece)


async def test_four_letter_word_is_answered_without_the_replica() -> None:
    async with listening_hub() as one:
        with one.client() as sock:
            sock.sendall(b"ruok")
            assert await one.gather() == []
            assert sock.recv(100) == b"imok"
            assert is_closed(sock)


async def test_client_that_closes_its_side_gets_the_whole_answer() -> None:
    """As `echo cons | nc` does: it closes its side of the connection first."""
    async with listening_hub() as one:
        with one.client() as sock:
            sock.sendall(b"dump\n")
            sock.shutdown(socket.SHUT_WR)
            await one.gather()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(trio.to_thread.run_sync, read_all, sock, len(LONG_ANSWER))
                while one.hub.clients.admission.count:
                    await one.gather(0.01)
            assert is_closed(sock)


async def test_connections_above_the_limit_are_refused(caplog: pytest.LogCaptureFixture) -> None:
    async with listening_hub(max_connections=2) as one:
        with one.client() as first, one.client() as second:
            for sock in (first, second):
                sock.sendall(FIRST_REQUEST)
            assert len(await one.gather()) == 4
            with one.client() as third:
                await one.gather()
                assert is_closed(third)
            assert one.hub.acceptor.refused_connections == 1
            assert "refused a client from 127.0.0.1: limits.max_connections = 2 is reached" in caplog.text
        await one.gather()
        with one.client() as again:
            again.sendall(FIRST_REQUEST)
            assert len(await one.gather()) == 2


async def test_one_address_cannot_take_all_connections() -> None:
    async with listening_hub(max_connections=10, max_connections_per_address=1) as one:
        with one.client() as first:
            first.sendall(FIRST_REQUEST)
            await one.gather()
            with one.client() as second:
                await one.gather()
                assert is_closed(second)


async def test_client_that_does_not_read_is_disconnected(caplog: pytest.LogCaptureFixture) -> None:
    async with listening_hub(max_output_bytes=100_000) as one:
        with one.client() as slow, one.client() as quick:
            slow.sendall(FIRST_REQUEST)
            await one.gather()
            quick.sendall(FIRST_REQUEST)
            await one.gather()
            for _ in range(200):
                one.hub.reply(Replies([(ConnectionId(1), bytes(50_000))], []))
            assert Closed(ConnectionId(1)) in await one.gather()
            assert one.hub.clients.dropped_connections == 1
            assert "unread replies exceed limits.max_output_bytes = 100000" in caplog.text
            one.hub.reply(Replies([(ConnectionId(2), b"ok")], []))
            assert quick.recv(10) == b"ok"


async def test_hub_stops_reading_from_a_client_that_does_not_read() -> None:
    """Its requests wait in its socket. Nothing is lost, and the client stays connected."""
    async with listening_hub() as one:
        with one.client() as eager:
            eager.sendall(FIRST_REQUEST)
            await one.gather()
            answer = bytes(32 << 20)
            one.hub.reply(Replies([(ConnectionId(1), answer)], []))
            eager.sendall(b"more")
            assert await one.gather() == []

            async with trio.open_nursery() as nursery:
                nursery.start_soon(trio.to_thread.run_sync, read_all, eager, len(answer))
                seen = await one.gather(0.5)
                while len(seen) < 2:
                    seen += await one.gather(0.5)

            assert seen == [Drained(ConnectionId(1)), Received(ConnectionId(1), b"more")]


async def test_single_answer_may_exceed_the_output_limit() -> None:
    """A listing may have any length. Only output after it counts."""
    async with listening_hub(max_output_bytes=100_000) as one:
        with one.client() as reader:
            reader.sendall(FIRST_REQUEST)
            await one.gather()
            for size in (32 << 20, 100_000):
                one.hub.reply(Replies([(ConnectionId(1), bytes(size))], []))
            assert one.hub.clients.admission.count == 1
            one.hub.reply(Replies([(ConnectionId(1), b"!")], []))
            assert one.hub.clients.admission.count == 0


async def test_replica_is_notified_when_a_full_client_has_read() -> None:
    """The client's next requests wait in the replica."""
    async with listening_hub() as one:
        with one.client() as reader:
            reader.sendall(FIRST_REQUEST)
            await one.gather()
            one.hub.reply(Replies([(ConnectionId(1), b"little")], [], [ConnectionId(1)]))
            assert await one.gather() == [Drained(ConnectionId(1))]


async def test_pings_are_read_from_a_slow_reader() -> None:
    async with listening_hub() as one:
        with one.client() as sock:
            sock.sendall(FIRST_REQUEST)
            await one.gather()
            one.hub.reply(Replies([(ConnectionId(1), LONG_ANSWER)], full=[ConnectionId(1)]))
            sock.sendall(b"ping")

            assert await one.gather() == [Received(ConnectionId(1), b"ping")]


@pytest.mark.ci
async def test_slow_reader_within_the_limit_gets_everything() -> None:
    async with listening_hub(max_output_bytes=64 << 20) as one:
        with one.client() as slow:
            slow.sendall(FIRST_REQUEST)
            await one.gather()
            data = bytes(range(256)) * 4096 * 16
            one.hub.reply(Replies([(ConnectionId(1), data)], [ConnectionId(1)]))
            got = b""
            async with trio.open_nursery() as nursery:
                nursery.start_soon(one.gather, 60)
                while piece := await trio.to_thread.run_sync(slow.recv, 1 << 20):
                    got += piece
                nursery.cancel_scope.cancel()
            assert got == data, "closed only after the last byte"


async def test_silent_connection_is_closed_after_the_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a few thousand of them would lock out other clients. Closing needs no other input."""
    monkeypatch.setattr("coord.server.network.clients.IDLE_TIMEOUT", 0.2)
    async with listening_hub() as one:
        with one.client() as silent, one.client() as talker:
            talker.sendall(FIRST_REQUEST)  # before the hub accepts it, so that a slow test cannot miss the deadline
            await one.gather()
            await one.gather(0.5)
            assert [type(item) for item in one.seen] == [Opened, Received]
            assert is_closed(silent)
            assert one.hub.clients.admission.count == 1


async def test_closing_connection_that_does_not_read_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.server.network.clients.IDLE_TIMEOUT", 0.2)
    async with listening_hub(max_output_bytes=64 << 20) as one:
        with one.client() as slow:
            slow.sendall(FIRST_REQUEST)
            await one.gather()
            one.hub.reply(Replies([(ConnectionId(1), bytes(32 << 20))], [ConnectionId(1)]))
            assert one.hub.clients.admission.count == 1
            await one.gather(0.5)
            assert one.hub.clients.admission.count == 0


async def test_hub_does_not_spin_without_descriptors(caplog: pytest.LogCaptureFixture) -> None:
    async with listening_hub() as one:
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        used = max(int(name) for name in os.listdir("/dev/fd"))
        with socket.socket() as sock:
            resource.setrlimit(resource.RLIMIT_NOFILE, (max(used, sock.fileno()) + 1, hard))
            try:
                fillers = list(fill_descriptors())
                sock.connect(one.address)
                calls = await count_turns(one, 0.35)
            finally:
                resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
                for filler in fillers:
                    os.close(filler)
            assert calls < 30
            assert "cannot accept a client" in caplog.text
            assert "ulimit -n" in caplog.text
            sock.sendall(FIRST_REQUEST)
            assert len(await one.gather(0.3)) == 2


def fill_descriptors() -> Iterator[int]:
    """Open files until the limit is reached."""
    with contextlib.suppress(OSError):
        while True:
            yield os.open(os.devnull, os.O_RDONLY)


async def count_turns(one: ListeningHub, seconds: float) -> int:
    turns = 0
    end = monotonic() + seconds
    while monotonic() < end:
        await one.hub.gather(end, True)
        turns += 1
    return turns


async def test_back_pressure_stops_reading_only_from_clients() -> None:
    async with listening_hub() as one:
        with one.client() as sock:
            sock.sendall(FIRST_REQUEST)
            one.inputs.post(Persisted(7))
            assert await one.gather(take_clients=False) == [Persisted(7)]
            assert len(await one.gather()) == 2


async def test_back_pressure_does_not_stop_the_output_of_a_client_that_reads() -> None:
    async with listening_hub(max_output_bytes=1 << 20) as one:
        with one.client() as sock:
            sock.sendall(FIRST_REQUEST)
            await one.gather()
            await one.gather(take_clients=False)
            one.hub.reply(Replies([(ConnectionId(1), bytes(4 << 20))]))  # more than the kernel takes

            for _ in range(500):
                one.hub.reply(Replies([(ConnectionId(1), bytes(4096))]))
                assert sock.recv(1 << 20)

            assert one.hub.clients.admission.count == 1


async def test_input_from_another_thread_wakes_the_hub() -> None:
    async with listening_hub() as one:
        async with trio.open_nursery() as nursery:

            async def later() -> None:
                await trio.sleep(0.05)
                await trio.to_thread.run_sync(one.inputs.post, Persisted(1))

            nursery.start_soon(later)
            deadline = monotonic() + WAIT_TIMEOUT
            batch: list[Input] = []
            while not batch:
                batch += await one.hub.gather(deadline, True)
        assert batch == [Persisted(1)]
        assert monotonic() < deadline


def post_later(to: InputQueue, item: Input) -> None:
    sleep(0.1)
    to.post(item)


async def test_input_from_another_thread_wakes_a_busy_hub(monkeypatch: pytest.MonkeyPatch) -> None:
    """A busy hub waits outside trio. A disk that answers from its thread must not be delayed until that wait ends."""
    monkeypatch.setattr(hub, "LINGER", WAIT_TIMEOUT)
    async with listening_hub() as one:
        deadline = monotonic() + WAIT_TIMEOUT
        one.inputs.post(Persisted(1))
        assert await one.hub.gather(deadline, True) == [Persisted(1)]
        with ThreadPoolExecutor(1) as pool:
            pool.submit(post_later, one.inputs, Persisted(2))
            assert await one.hub.gather(deadline, True) == [Persisted(2)]
        assert monotonic() < deadline


async def test_link_transfers_frames_and_reports_its_loss() -> None:
    async with listening_hub() as one:
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        gone = one.hub.peers.adopt_peer(OTHER, ours)
        assert await one.gather() == [PeerUp(OTHER)]
        message = NewerTerm(Term(3))
        theirs.sendall(encode_frame([message, Forward(b"block")]))
        assert await one.gather() == [FromPeer(OTHER, [message, Forward(b"block")])]
        one.hub.send([(OTHER, [message])])
        assert theirs.recv(100) == encode_frame([message])
        theirs.close()
        assert await one.gather() == [PeerLost(OTHER)]
        assert gone.is_set()
        one.hub.send([(OTHER, [message])])


async def test_long_frame_is_reported_while_it_arrives() -> None:
    async with listening_hub() as one:
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        one.hub.peers.adopt_peer(OTHER, ours)
        assert await one.gather() == [PeerUp(OTHER)]
        frame = encode_frame([Forward(bytes(100))])

        async def trickle() -> None:
            for byte in frame[:-1]:
                theirs.sendall(bytes([byte]))
                await trio.sleep(SENDING_INTERVAL)

        with theirs:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(trickle)
                first, *_ = await one.gather()
                nursery.cancel_scope.cancel()

        assert isinstance(first, PeerSending)
        assert first.seconds >= SENDING_INTERVAL / 2


async def test_new_link_replaces_the_old_one() -> None:
    async with listening_hub() as one:
        first, _theirs = socket.socketpair()
        second, theirs = socket.socketpair()
        first.setblocking(False)
        second.setblocking(False)
        gone = one.hub.peers.adopt_peer(OTHER, first)
        one.hub.peers.adopt_peer(OTHER, second)
        assert gone.is_set()
        assert await one.gather() == [PeerUp(OTHER), PeerLost(OTHER), PeerUp(OTHER)]
        one.hub.send([(OTHER, [NewerTerm(Term(1))])])
        assert theirs.recv(100) == encode_frame([NewerTerm(Term(1))])
        _theirs.close()
        theirs.close()


async def test_dropped_link_delivers_what_was_sent() -> None:
    """This happens with a member that was removed: the last message tells it so."""
    async with listening_hub() as one:
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        with theirs:
            gone = one.hub.peers.adopt_peer(OTHER, ours)
            one.hub.send([(OTHER, [NewerTerm(Term(1))])])

            one.hub.peers.drop_peer(OTHER)

            one.hub.peers.drop_peer(OTHER)
            assert gone.is_set()
            assert theirs.recv(100) == encode_frame([NewerTerm(Term(1))])
            assert is_closed(theirs)
            assert await one.gather() == [PeerUp(OTHER), PeerLost(OTHER)]


@pytest.mark.parametrize("garbage", [b"\0\0\0\5hello", b"\xff\xff\xff\xff", b"GET / HTTP/1.1\r\n\r\n"])
async def test_invalid_data_closes_a_link(garbage: bytes) -> None:
    async with listening_hub() as one:
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        one.hub.peers.adopt_peer(OTHER, ours)
        theirs.sendall(garbage)
        assert await one.gather() == [PeerUp(OTHER), PeerLost(OTHER)]
        assert is_closed(theirs)
        theirs.close()


async def test_hub_does_not_read_from_a_stopped_client() -> None:
    async with listening_hub() as one:
        with one.client() as sock:
            sock.sendall(FIRST_REQUEST)
            await one.gather()
            one.hub.reply(Replies([], [], reading={ConnectionId(1): False}))
            sock.sendall(b"later")
            assert await one.gather() == []
            one.hub.reply(Replies([], [], reading={ConnectionId(1): True}))
            assert await one.gather() == [Received(ConnectionId(1), b"later")]
