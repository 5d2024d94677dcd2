"""Connections that have waited in the kernel's queue: which of them the hub serves, and which it closes."""

import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack
from time import sleep

import pytest

from coord.core.frontend.inputs import Received
from coord.core.replica.inputs import Input
from coord.server.network import acceptor
from coord.server.security.tls import FIRST_BYTE
from tests.server.listening_hub import FIRST_REQUEST, ListeningHub, is_closed, listening_hub

pytestmark = pytest.mark.needs_linux("TCP_INFO")

SHORT_WAIT = 0.02


@pytest.fixture
def clients() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def queue(one: ListeningHub, clients: ExitStack, data: bytes) -> socket.socket:
    sock = clients.enter_context(one.client())
    sock.sendall(data)
    return sock


def exceed_the_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(acceptor, "MAX_QUEUE_WAIT", SHORT_WAIT)
    sleep(3 * SHORT_WAIT)


def served(inputs: list[Input]) -> list[bytes]:
    return sorted(each.data.removeprefix(FIRST_REQUEST) for each in inputs if isinstance(each, Received))


@pytest.mark.parametrize("is_reset", [False, True])
async def test_handshake_of_a_client_that_has_given_up_is_not_served(clients: ExitStack, is_reset: bool) -> None:
    async with listening_hub() as one:
        gone = queue(one, clients, FIRST_REQUEST)
        gone.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_reset, 0))
        gone.close()

        assert await one.gather() == []


async def test_short_queue_is_served_however_long_it_has_waited(
    clients: ExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with listening_hub() as one:
        for name in b"a", b"b":
            queue(one, clients, FIRST_REQUEST + name)
        queue(one, clients, b"ruok")
        exceed_the_wait(monkeypatch)

        assert served(await one.gather()) == [b"a", b"b"]


async def test_old_handshakes_make_way_for_the_connection_behind_them(
    clients: ExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Closed handshakes do not count as accepted, or a slow server would never reach the end of the queue."""
    monkeypatch.setattr(acceptor, "MAX_ACCEPTED", 1)
    async with listening_hub() as one:
        old = [queue(one, clients, FIRST_REQUEST + b"old") for _ in range(10)]
        queue(one, clients, FIRST_REQUEST + b"last")
        exceed_the_wait(monkeypatch)

        assert served(await one.gather(0)) == [b"last"]  # two turns
        assert all(map(is_closed, old))


async def test_recent_handshakes_are_all_served(clients: ExitStack, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(acceptor, "MAX_QUEUE_WAIT", 15.0)  # a busy machine may pause this test
    monkeypatch.setattr(acceptor, "count_queued", lambda listener: 1000)
    async with listening_hub() as one:
        for name in b"a", b"b", b"c":
            queue(one, clients, FIRST_REQUEST + name)
        sleep(3 * SHORT_WAIT)

        assert served(await one.gather()) == [b"a", b"b", b"c"]


async def test_other_connections_are_served_after_a_long_wait(
    clients: ExitStack, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(acceptor, "count_queued", lambda listener: 1000)
    async with listening_hub() as one:
        word, half_closed = queue(one, clients, b"ruok"), queue(one, clients, b"ruok")
        half_closed.shutdown(socket.SHUT_WR)
        queue(one, clients, FIRST_BYTE)
        silent = queue(one, clients, b"")
        queue(one, clients, b"")
        exceed_the_wait(monkeypatch)

        await one.gather()
        silent.sendall(FIRST_REQUEST + b"late")

        assert served(await one.gather()) == [b"late"]
        assert word.recv(10) == half_closed.recv(10) == b"imok"
        assert "tls.cert" in caplog.text, "the hello has reached the code for TLS"


async def test_old_handshakes_are_served_if_the_kernel_does_not_report_their_age(
    clients: ExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(socket, "TCP_INFO")
    monkeypatch.setattr(acceptor, "count_queued", lambda listener: 1000)
    async with listening_hub() as one:
        for name in b"a", b"b":
            queue(one, clients, FIRST_REQUEST + name)
        exceed_the_wait(monkeypatch)

        assert served(await one.gather()) == [b"a", b"b"]
