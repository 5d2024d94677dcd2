"""Connections that the main loop does not accept are closed, so that their clients try another server."""

import socket
from collections.abc import Iterator
from pathlib import Path
from threading import Event

import pytest
import trio

from coord.local.ports import LOOPBACK, free_ports
from coord.server.configuration.settings import Settings
from coord.server.network.doorkeeper import Doorkeeper
from coord.server.server import serve
from coord.storage.files import RealFiles
from coord_client import connect
from coord_protocol.address import Address
from tests.e2e.clusters import TEST_TIMEOUT


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    with socket.create_server((LOOPBACK, 0)) as listening:
        listening.setblocking(False)
        yield listening


def assert_is_turned_away(address: tuple[str, int]) -> None:
    with socket.create_connection(address, TEST_TIMEOUT) as client:
        assert client.recv(1) == b""


def test_connections_are_closed_until_the_main_loop_accepts_again(listener: socket.socket) -> None:
    with Doorkeeper([listener], interval=0.02) as doorkeeper:
        assert_is_turned_away(listener.getsockname())
        assert_is_turned_away(listener.getsockname())

        doorkeeper.on_accepting()
        with socket.create_connection(listener.getsockname(), 0.01) as client:
            for _ in range(15):
                doorkeeper.on_accepting()
                with pytest.raises(TimeoutError):
                    client.recv(1)


def test_closed_listener_does_not_stop_the_doorkeeper(listener: socket.socket) -> None:
    closed = socket.create_server((LOOPBACK, 0))
    closed.close()

    with Doorkeeper([closed, listener], interval=0.001):
        assert_is_turned_away(listener.getsockname())


@pytest.mark.ci
def test_server_turns_clients_away_while_it_loads_its_data(tmp_path: Path) -> None:
    address = Address(LOOPBACK, free_ports(1)[0])
    has_waited = Event()

    class SlowFiles(RealFiles):
        def names(self) -> list[str]:
            if not has_waited.is_set():
                assert_is_turned_away(address)
                has_waited.set()
            return super().names()

    async def use(served: Address) -> None:
        async with connect(str(served)) as client:
            assert await client.exists("/")

    trio.run(serve, Settings(data=tmp_path, client=address), use, SlowFiles(str(tmp_path)))

    assert has_waited.is_set()
