"""Connections that the main loop does not accept are closed, so that their clients try another server."""

import select
import socket
from collections.abc import Iterator
from pathlib import Path
from threading import Event

import pytest
import trio

from coord.platform.poll import is_readable
from coord.server.configuration.settings import Settings
from coord.server.network.accept_watchdog import MAX_STALLED_CHECKS, AcceptWatchdog
from coord.server.server import RunningServer, serve
from coord.server.storage.files import RealFiles
from coord.testing.local.ports import LOOPBACK, free_ports
from coord_client import connect
from coord_protocol.address import Address
from tests.e2e.clusters import TEST_TIMEOUT


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    with socket.create_server((LOOPBACK, 0)) as listening:
        listening.setblocking(False)
        yield listening


def checks_until_closed(watchdog: AcceptWatchdog, listener: socket.socket) -> int:
    """Connect, and return the number of checks after which the connection is closed."""
    with socket.create_connection(listener.getsockname(), TEST_TIMEOUT) as client:
        assert select.select([listener], [], [], TEST_TIMEOUT)[0]
        count = 0
        while is_readable(listener):
            assert count < 100, "the connection still waits"
            watchdog.check()
            count += 1
        assert client.recv(1) == b""
    return count


def test_connections_are_closed_until_the_main_loop_accepts_again(listener: socket.socket) -> None:
    watchdog = AcceptWatchdog([listener])
    for _ in range(10):
        watchdog.check()  # a server without new clients is not overdue

    assert checks_until_closed(watchdog, listener) == MAX_STALLED_CHECKS + 1
    assert checks_until_closed(watchdog, listener) == 1
    watchdog.on_accepting()
    assert checks_until_closed(watchdog, listener) == MAX_STALLED_CHECKS + 1


def test_stall_after_the_start_is_a_warning(listener: socket.socket, caplog: pytest.LogCaptureFixture) -> None:
    watchdog = AcceptWatchdog([listener])
    watchdog.on_started()

    checks_until_closed(watchdog, listener)

    assert [record.levelname for record in caplog.records] == ["WARNING"]


def test_closed_listener_is_ignored(listener: socket.socket) -> None:
    closed = socket.create_server((LOOPBACK, 0))
    closed.close()

    assert checks_until_closed(AcceptWatchdog([closed, listener]), listener) == MAX_STALLED_CHECKS + 1


@pytest.mark.ci
def test_server_turns_clients_away_while_it_loads_its_data(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    address = Address(LOOPBACK, free_ports(1)[0])
    has_waited = Event()
    caplog.set_level("INFO")

    class SlowFiles(RealFiles):
        def names(self) -> list[str]:
            if not has_waited.is_set():
                with socket.create_connection(address, TEST_TIMEOUT) as client:
                    assert client.recv(1) == b""
                has_waited.set()
            return super().names()

    async def use(server: RunningServer) -> None:
        async with connect(str(server.address)) as client:
            assert await client.exists("/")
        assert caplog.text.count("closing new connections") == 1
        assert {record.levelname for record in caplog.records} == {"INFO"}

    trio.run(serve, Settings(data=tmp_path, client=address), use, SlowFiles(str(tmp_path)))

    assert has_waited.is_set()
