"""Many clients at once must not use up connections, descriptors, memory or turns that others need."""

import os
import resource
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import pairwise
from time import monotonic, thread_time

import pytest

from coord.core.frontend.inputs import Closed, ConnectionId, Opened, Received, Replies
from coord.server.network import unread
from coord.server.network.sockets import SendBuffer
from tests.server.listening_hub import FIRST_REQUEST, ListeningHub, is_closed, listening_hub


def connect(one: ListeningHub, host: str) -> socket.socket:
    """Connect a client with the address `host`."""
    return socket.create_connection(one.address, timeout=2.0, source_address=(host, 0))


@contextmanager
def crowd(one: ListeningHub, size: int, host: str = "127.0.0.1") -> Iterator[list[socket.socket]]:
    """Connect clients that send nothing."""
    with ExitStack() as resources:
        yield [resources.enter_context(connect(one, host)) for _ in range(size)]


@pytest.mark.needs_linux("several loopback addresses")
async def test_silent_connections_are_closed_for_new_clients() -> None:
    """The address with the most silent connections loses its oldest one, so a client with a slow network is not
    affected."""
    async with listening_hub(max_connections=20) as one:
        with connect(one, "127.0.0.2") as slow:
            await one.gather()
            with crowd(one, 50) as silent:
                await one.gather()
                assert one.hub.clients.admission.count == 20
                slow.sendall(FIRST_REQUEST)
                with connect(one, "127.0.0.3") as new:
                    new.sendall(FIRST_REQUEST)
                    opened = [item.address for item in await one.gather() if isinstance(item, Opened)]
                assert sorted(opened) == ["127.0.0.2", "127.0.0.3"]
                assert is_closed(silent[0])
                assert one.hub.acceptor.refused_connections == 0


async def test_silent_connections_do_not_lock_out_clients_of_their_own_address() -> None:
    async with listening_hub(max_connections=100, max_connections_per_address=10) as one:
        with crowd(one, 30), one.client() as new:
            new.sendall(FIRST_REQUEST)
            assert [type(item) for item in await one.gather()] == [Opened, Received]


async def test_first_request_may_arrive_byte_by_byte() -> None:
    """The replica is notified when the first request is complete. Four-letter words are also recognized."""
    request = b"\0\0\0\x05hello"
    async with listening_hub() as one:
        with one.client() as client, one.client() as word:
            for byte in request[:-1]:
                client.send(bytes([byte]))
                assert await one.gather(0.001) == []
            client.send(request[-1:])
            assert Received(ConnectionId(1), request) in await one.gather()
            for byte in b"ruok":
                word.send(bytes([byte]))
                await one.gather(0.001)
            assert word.recv(100) == b"imok"


async def test_connection_with_an_invalid_first_request_is_closed(caplog: pytest.LogCaptureFixture) -> None:
    """The announced megabyte is neither awaited nor stored."""
    async with listening_hub() as one:
        for noise in (b"GET / HTTP/1.1\r\n\r\n", b"\0\x0f\0\0" + bytes(1000), b"\xff\xff\xff\xff"):
            with one.client() as client:
                client.sendall(noise)
                assert await one.gather() == []
                assert is_closed(client)
    assert "disconnected the client at 127.0.0.1: its first bytes are not a ZooKeeper request" in caplog.text


async def test_clients_are_refused_before_the_last_descriptors_are_used(caplog: pytest.LogCaptureFixture) -> None:
    """The server reserves them for its own files, whatever else the process has open."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    async with listening_hub() as one:
        with open(os.devnull) as lowest:
            limit = lowest.fileno() + 60
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
        try:
            with crowd(one, 28):  # each has two ends in this process
                await one.gather()
                with ExitStack() as files:
                    for _ in range(5):
                        files.enter_context(open(os.devnull))
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
        assert one.hub.acceptor.refused_connections > 0
        assert f"the limit of {limit} open files (ulimit -n) is reached" in caplog.text


async def test_clients_that_do_not_read_are_disconnected_before_slow_ones(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """All clients have the same amount of unread output, but only one of them reads a little from time to time."""
    monkeypatch.setattr(unread, "STALL_TIMEOUT", 0.3)
    size = 4 << 20
    async with listening_hub(max_total_output_bytes=4 * size) as one:
        with one.client() as slow, crowd(one, 7) as deaf:
            for sock in (slow, *deaf):
                sock.sendall(FIRST_REQUEST)
                await one.gather(0.01)
            for number in range(1, 9):
                one.hub.reply(Replies([(ConnectionId(number), bytes(2 * size))], []))
            slow.setblocking(False)
            end = monotonic() + 0.8
            while monotonic() < end:
                with suppress(BlockingIOError):
                    slow.recv(100_000)
                await one.gather(0.01)
            closed = {item.connection for item in one.seen if isinstance(item, Closed)}
            assert len(closed) >= 4
            assert ConnectionId(1) not in closed
            assert "limits.max_total_output_bytes = 16777216" in caplog.text


async def test_expensive_words_are_spread_over_turns() -> None:
    """However many clients ask at once, a heartbeat is delayed by one or two answers at most."""
    async with listening_hub() as one:
        with crowd(one, 20) as clients:
            await one.gather()
            for client in clients:
                client.sendall(b"cons")
            left = [20]
            while left[-1]:
                await one.hub.gather(monotonic(), True)
                left.append(one.hub.clients.admission.count)
            assert max(before - after for before, after in pairwise(left)) <= 2


@pytest.mark.ci
def test_output_of_many_small_pieces_takes_linear_time() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        output = SendBuffer(ours, 1 << 30, lambda on: None)
        pieces = [b"%08d" % number for number in range(200_000)]
        for piece in pieces:
            assert output.send(piece)
        begin = thread_time()
        received = b""
        while len(received) < 8 * len(pieces):
            assert output.flush()
            received += theirs.recv(1 << 20)
        assert thread_time() - begin < 2.0, "it takes 0.1 s, and far longer if each piece moves all others"
        assert received == b"".join(pieces)
