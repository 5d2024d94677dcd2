"""Tests of the HTTP server with real sockets."""

import json
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio
import trio.testing

from coord.server.configuration.settings import Settings
from coord.server.monitoring import http, statistics
from coord.server.monitoring.four_letter_words import WORDS
from coord.server.monitoring.http import MAX_HEAD_BYTES, PATHS, HttpServer
from coord.server.monitoring.statistics import NOT_SERVING, Statistics
from coord.server.monitoring.subtrees import SubtreeStatistics
from coord.server.network.listeners import CannotListen
from coord.server.server import serve
from coord.server.storage.memory import MemoryFiles
from coord_protocol.address import Address
from tests.server.monitoring.example import WITHOUT_LEADER, FixedSource
from tests.server.monitoring.http_client import get
from tests.waiting import WAIT_TIMEOUT


@asynccontextmanager
async def serving(source: FixedSource | None = None) -> AsyncIterator[int]:
    """Run an HTTP server and yield its port."""
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener, trio.open_nursery() as nursery:
        nursery.start_soon(HttpServer(source or FixedSource()).run, listener)
        yield listener.socket.getsockname()[1]
        nursery.cancel_scope.cancel()


async def send_raw(port: int, request: bytes) -> bytes:
    """Send bytes and return everything that the server sends until it closes the connection."""
    with trio.fail_after(5.0):
        async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
            await stream.send_all(request)
            return b"".join([part async for part in stream])


async def test_pause_of_the_process_does_not_freeze_the_metrics(monkeypatch: pytest.MonkeyPatch) -> None:
    """An answer that took long is cached for longer, but the time may have passed in a suspended machine."""
    now = 0.0
    computed = []

    def compute_with_pause(what: str) -> None:
        nonlocal now
        now += 60
        computed.append(what)

    class PausedSource(FixedSource):
        def collect(self) -> Statistics:
            compute_with_pause("server")
            return super().collect()

        def subtrees(self) -> Iterator[SubtreeStatistics | None]:
            compute_with_pause("subtrees")
            yield None

    for module in http, statistics:
        monkeypatch.setattr(module, "perf_counter", lambda: now)
    async with serving(PausedSource()) as port:
        await get(port, "/metrics")
        now += 15
        await get(port, "/metrics")

    assert computed == ["server", "subtrees"] * 2


async def test_health_check_finds_error_and_null_in_one_line() -> None:
    """Many compose files contain `curl …/commands/ruok | grep error | grep null`."""
    async with serving() as port:
        status, kind, body = await get(port, "/commands/ruok?anything=else")

    assert (status, kind) == (200, "application/json")
    assert [line for line in body.splitlines() if b"error" in line and b"null" in line]


@pytest.mark.parametrize("name", ["monitor", "mntr"])
async def test_monitor_has_the_values_of_mntr(name: str) -> None:
    async with serving() as port:
        document = json.loads((await get(port, f"/commands/{name}"))[2])

    assert (document["command"], document["error"], document["server_state"]) == ("monitor", None, "follower")


@pytest.mark.parametrize("name", ["ruok", "monitor"])
async def test_commands_report_an_error_without_a_leader(name: str) -> None:
    async with serving(FixedSource(WITHOUT_LEADER)) as port:
        status, _, body = await get(port, f"/commands/{name}")

    assert (status, json.loads(body)) == (200, {"command": name, "error": NOT_SERVING})


async def test_only_the_listed_paths_are_served_and_none_resets_counters() -> None:
    source = FixedSource()
    paths = {*PATHS, "/", "/commands", *(f"/commands/{name}" for name in (*WORDS, "stat_reset", "snapshot"))}
    async with serving(source) as port:
        answers = {path: await send_raw(port, f"GET {path} HTTP/1.0\r\n\r\n".encode()) for path in paths}

    assert {path for path, answer in answers.items() if not answer.startswith(b"HTTP/1.1 404")} == set(PATHS)
    assert source.resets == []


@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE"])
async def test_only_get_is_allowed(method: str) -> None:
    """A client that sends a body must get the answer, too: closing a connection with unread data would discard it."""
    async with serving() as port:
        status, _, _ = await get(port, "/commands/ruok", method, bytes(100_000))

    assert status == 405


async def test_head_has_no_body() -> None:
    async with serving() as port:
        answer = await send_raw(port, b"HEAD /commands/ruok HTTP/1.0\r\n\r\n")

    assert answer.startswith(b"HTTP/1.1 200")
    assert answer.endswith(b"\r\n\r\n")


async def test_too_long_header_is_refused() -> None:
    async with serving() as port:
        answer = await send_raw(port, b"GET /commands HTTP/1.1\r\nHost: x\r\nCookie: " + b"x" * MAX_HEAD_BYTES)

    assert answer.startswith(b"HTTP/1.1 431")


@pytest.mark.parametrize("noise", [b"\0\0\0\x2d\0\0\0\0\r\n\r\n", b"ruok\n\r\n\r\n"])
async def test_invalid_http_is_a_bad_request(noise: bytes) -> None:
    async with serving() as port:
        assert (await send_raw(port, noise)).startswith(b"HTTP/1.1 400")


async def test_endless_content_length_is_a_bad_request() -> None:
    """h11 0.14 raises `ValueError` for this request, which would stop the server."""
    async with serving() as port:
        answer = await send_raw(port, b"GET / HTTP/1.1\r\nHost: x\r\nContent-Length: " + b"9" * 5000 + b"\r\n\r\n")

    assert answer.startswith(b"HTTP/1.1 400")


async def test_silent_connection_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http, "CONNECTION_TIMEOUT", 0.05)
    async with serving() as port:
        assert await send_raw(port, b"GET /comm") == b""


async def test_error_for_a_used_address_names_the_flag() -> None:
    """Port 8080 is often in use."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        settings = Settings(client=Address("127.0.0.1", 0), http=Address(*taken.getsockname()))

        with pytest.raises(CannotListen, match=r"cannot listen for HTTP on .* with --http"):
            await serve(settings, lambda _: trio.sleep(0), MemoryFiles())


@pytest.mark.needs_linux("several loopback addresses")
async def test_idle_connections_do_not_block_others(monkeypatch: pytest.MonkeyPatch) -> None:
    """At the limit, the address with the most connections loses its oldest ones."""
    monkeypatch.setattr(http, "MAX_CONNECTIONS", 3)
    for timeout in ("REQUEST_TIMEOUT", "CONNECTION_TIMEOUT"):  # only the limit may close a connection
        monkeypatch.setattr(http, timeout, 2 * WAIT_TIMEOUT)
    async with serving() as port, AsyncExitStack() as resources:

        async def idle(host: str) -> trio.SocketStream:
            stream = await resources.enter_async_context(
                await trio.open_tcp_stream("127.0.0.1", port, local_address=host)
            )
            await stream.send_all(b"GET /comm")
            await trio.testing.wait_all_tasks_blocked()
            return stream

        slow = await idle("127.0.0.2")
        crowd = [await idle("127.0.0.1") for _ in range(9)]
        status, _, _ = await get(port, "/commands/ruok")

        assert status == 200
        with trio.fail_after(WAIT_TIMEOUT):
            assert await crowd[0].receive_some() == b""
            await slow.send_all(b"ands/ruok HTTP/1.0\r\n\r\n")
            assert (await slow.receive_some()).startswith(b"HTTP/1.1 200")
