"""`coord.embedded()`: a server for the duration of a scope, in sync and async code, without leftovers."""

import asyncio
import errno
import os
import socket
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import anyio
import pytest
from kazoo.client import KazooClient

import coord
from coord.admin.four_letter_words import ask
from coord.server.configuration.settings import ConfigError
from coord.server.network.listeners import CannotListen
from coord.server.storage.errors import DirectoryInUse
from coord.server.storage.memory import MemoryFiles
from coord.testing.local.embedded import Embedding
from coord_client import connect
from coord_protocol.address import Address
from coord_protocol.frames import frame
from coord_protocol.requests import ConnectRequest

BACKENDS = ("trio", "asyncio")


def on_every_backend(test: Callable[..., Awaitable[None]]) -> Callable[[str], None]:
    @pytest.mark.parametrize("backend", BACKENDS)
    def run(backend: str) -> None:
        anyio.run(test, backend=backend)

    run.__doc__ = test.__doc__
    return run


def what_is_open() -> tuple[int, set[str]]:
    """Number of open file descriptors, and names of the server's running threads."""
    threads = {thread.name for thread in threading.enumerate() if thread.name in {"coord", "disk"}}
    return len(os.listdir("/dev/fd")), threads


@on_every_backend
async def test_embedded_server_serves_and_leaves_nothing_behind() -> None:
    async with coord.embedded():  # the event loop itself opens some descriptors once; they are not counted
        pass
    before = what_is_open()

    async with coord.embedded() as server:
        async with connect(server.address) as client:
            await client.create("/a", b"1")
            assert (await client.get("/a")).data == b"1"
        assert server.data is None

    assert what_is_open() == before
    with socket.socket() as sock:
        assert sock.connect_ex(Address.parse(server.address)) == errno.ECONNREFUSED


def test_embedded_server_in_sync_code_leaves_nothing_behind() -> None:
    before = what_is_open()

    with coord.embedded() as server:
        client = KazooClient(server.address)
        client.start()
        client.create("/a", b"1")
        client.stop()
        client.close()

    assert what_is_open() == before


def test_scope_begins_after_the_election(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MemoryFiles, "sync", lambda files, name: time.sleep(0.05))

    with coord.embedded() as server:
        assert "Mode: standalone" in ask(server.address, "srvr")


async def test_embedded_servers_are_independent() -> None:
    async with (
        coord.embedded() as one,
        coord.embedded() as two,
        connect(one.address) as first,
        connect(two.address) as second,
    ):
        await first.create("/a")
        assert await second.exists("/a") is None


@pytest.mark.ci
async def test_data_directory_keeps_znodes(tmp_path: Path) -> None:
    for number in range(3):
        async with coord.embedded(tmp_path / "data") as server, connect(server.address) as client:
            assert server.data == tmp_path / "data"
            assert len(await client.get_children("/")) == 1 + number  # /zookeeper and the znodes of earlier rounds
            await client.create(f"/{number}")


@pytest.mark.ci
async def test_relative_data_directory_survives_chdir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The server opens its files by their paths, also long after its start."""
    (tmp_path / "other").mkdir()
    monkeypatch.chdir(tmp_path)
    embedding = coord.embedded("data")
    monkeypatch.chdir("other")

    async with embedding as server, connect(server.address) as client:
        await client.create("/a")

    async with coord.embedded(tmp_path / "data") as server, connect(server.address) as client:
        assert await client.exists("/a")


async def test_settings_are_applied() -> None:
    async with coord.embedded(min_session=0.1, max_session=0.5) as server:
        async with connect(server.address, session_timeout=8.0) as client:
            assert client.session.timeout == 0.5
        async with connect(server.address, session_timeout=0.2) as client:
            assert client.session.timeout == 0.2

    with pytest.raises(ConfigError, match="min_session"):
        coord.embedded(min_session=2.0, max_session=1.0)


@pytest.mark.parametrize("backend", [None, *BACKENDS])
def test_failed_start_raises_in_caller(backend: str | None, tmp_path: Path) -> None:
    def enter(scope: Embedding) -> None:
        async def enter_async() -> None:
            async with scope:
                raise AssertionError("it started")

        if backend is not None:
            anyio.run(enter_async, backend=backend)
        else:
            with scope:
                raise AssertionError("it started")

    before = what_is_open()
    with coord.embedded(tmp_path) as server:
        port = Address.parse(server.address).port
        with pytest.raises(CannotListen, match=f"127.0.0.1:{port}: Address already in use"):
            enter(coord.embedded(port=port))
        with pytest.raises(DirectoryInUse):
            enter(coord.embedded(tmp_path))
    assert what_is_open() == before


@pytest.fixture
def failing_disk(monkeypatch: pytest.MonkeyPatch) -> Callable[[], None]:
    """A function after whose call every write to memory files fails."""
    is_full = False
    write = MemoryFiles.write

    def fail_when_full(self: MemoryFiles, name: str, offset: int, data: bytes) -> None:
        if is_full:
            raise OSError(errno.ENOSPC, "No space left on device")
        write(self, name, offset, data)

    def fill() -> None:
        nonlocal is_full
        is_full = True

    monkeypatch.setattr(MemoryFiles, "write", fail_when_full)
    return fill


def ask_for_a_session(server: coord.EmbeddedServer) -> bytes:
    """Ask for a session, which the server must write to its disk. Returns the first byte of the answer, or b"" if the
    server ends."""
    with socket.create_connection(Address.parse(server.address)) as sock:
        sock.sendall(frame(ConnectRequest(0, 0, 6000, 0, bytes(16), False).encode()))
        try:
            return sock.recv(1)
        except ConnectionResetError:
            return b""


@pytest.mark.parametrize("backend", BACKENDS)
def test_body_is_cancelled_when_server_ends(backend: str, failing_disk: Callable[[], None]) -> None:
    async def main() -> None:
        async with coord.embedded() as server:
            assert ask_for_a_session(server), "it has come to rest"
            failing_disk()
            assert not ask_for_a_session(server)
            await anyio.sleep(60)

    with pytest.raises(coord.ServerEnded) as ended:
        anyio.run(main, backend=backend)

    assert "No space left on device" in str(ended.value.__cause__)


def test_sync_body_is_told_that_server_ended(failing_disk: Callable[[], None]) -> None:
    def main() -> None:
        with coord.embedded() as server:
            assert ask_for_a_session(server), "it has come to rest"
            server.check()
            failing_disk()
            assert not ask_for_a_session(server)

    with pytest.raises(coord.ServerEnded, match="No space left on device"):
        main()


def test_error_of_body_has_note_that_server_ended(failing_disk: Callable[[], None]) -> None:
    """The server's end may be the cause of the error."""

    def main() -> None:
        with coord.embedded() as server:
            assert ask_for_a_session(server), "it has come to rest"
            failing_disk()
            if not ask_for_a_session(server):
                raise ValueError("of the body")

    with pytest.raises(ValueError, match="of the body") as failed:
        main()

    assert "No space left on device" in failed.value.__notes__[0]


async def test_error_of_body_is_raised() -> None:
    with pytest.raises(ValueError, match="of the body"):
        async with coord.embedded():
            raise ValueError("of the body")


@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("seconds", [0.0, 0.1])
def test_cancelled_scope_stops_server(backend: str, seconds: float) -> None:
    """Cancelled during the start, or later."""

    async def main() -> None:
        with anyio.move_on_after(seconds) as deadline:
            async with coord.embedded():
                await anyio.sleep(60)
        assert deadline.cancelled_caught

    anyio.run(main, backend=backend)
    assert what_is_open()[1] == set()


async def test_configuration_does_not_change_after_the_first_write() -> None:
    async with coord.embedded() as server, connect(server.address) as client:
        await client.create("/a")
        first = await client.get("/zookeeper/config")

        await anyio.sleep(0.15)  # longer than the leader's pause between two steps of a change

        assert await client.get("/zookeeper/config") == first


def test_plain_with_may_end_in_another_task() -> None:
    """pytest-asyncio runs a fixture's setup, the test and the fixture's teardown in three tasks."""

    async def fixture() -> AsyncIterator[coord.EmbeddedServer]:
        with coord.embedded() as server:
            yield server

    async def use(server: coord.EmbeddedServer) -> None:
        async with connect(server.address) as client:
            await client.create("/a")

    async def main() -> None:
        steps = fixture()
        server = await asyncio.ensure_future(anext(steps))
        await asyncio.ensure_future(use(server))
        assert await asyncio.ensure_future(anext(steps, None)) is None

    asyncio.run(main())
