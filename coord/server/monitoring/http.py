"""HTTP server for monitoring.

  GET /metrics            for Prometheus (`metrics.py`)
  GET /health/live        200 as long as the main loop runs: a restart does not help a server that lacks a quorum
  GET /health/ready       200 if clients can use this server, otherwise 503 and the reason
  GET /commands/ruok      JSON as from ZooKeeper's AdminServer, for health checks that were written for ZooKeeper
  GET /commands/monitor   the same, with the values of `mntr`; also at /commands/mntr

The server has no login, so no request may change anything, and no answer may contain a text that a client has chosen,
such as a path or the name of a session. The only exception is the path of a subtree with a quota, in the metrics.

Each connection has one request, and only a few connections are open at a time. h11 implements the protocol.
"""

from collections import Counter
from collections.abc import Generator
from time import perf_counter
from typing import Final, NamedTuple, NoReturn

import h11
import msgspec
import trio

from coord.server.monitoring.four_letter_words import collect_mntr_values
from coord.server.monitoring.metrics import CONTENT_TYPE, exposition, subtree_exposition
from coord.server.monitoring.statistics import (
    CACHE_FACTOR,
    MAX_CACHE_SECONDS,
    NOT_SERVING,
    Statistics,
    StatisticsSource,
)

MAX_CONNECTIONS = 50
"""Limit for the number of connections. At the limit, the address with the most connections loses its oldest one. A
request takes milliseconds, so the oldest connection probably hangs or is part of an attack."""

MAX_HEAD_BYTES = 16 * 1024
REQUEST_TIMEOUT = 2.0  # seconds in which a client must send the header of its request
CONNECTION_TIMEOUT = 10.0  # seconds after which a connection is closed in any case

READ_BYTES = 16 * 1024
MAX_IGNORED_READS = 16
"""Number of reads that discard data after the request's header. Closing the connection with unread data would reset it,
and the client could lose the answer."""

ACCEPT_PAUSE = 0.1
"""Seconds until the next attempt after a connection could not be accepted, because no descriptors were left."""

STEP_SECONDS = 0.002  # time for which the metrics of subtrees may block the main loop at once
MAX_COUNTING_WAIT = 2.0  # seconds for which one scrape counts the subtrees: enough for 100,000 queues on an idle server

PATHS: Final = ("/metrics", "/health/live", "/health/ready", "/commands/ruok", "/commands/monitor", "/commands/mntr")


class _Answer(NamedTuple):
    status: int
    content_type: str
    body: bytes
    headers: tuple[tuple[str, str], ...] = ()
    """Additional headers, as pairs of name and value."""


class _SubtreeMetrics:
    """Computes the metrics of subtrees in steps. The next scrape continues a count that is not finished in time."""

    def __init__(self, source: StatisticsSource) -> None:
        self._source = source
        self._steps: Generator[None, None, bytes] | None = None
        self._counting = trio.Lock()
        self._latest = b""
        self._next_count_at = 0.0
        """Earliest time for the next count, so that continuous scrapes use little of the server's time."""

    async def refresh(self) -> bytes:
        """Count for up to `MAX_COUNTING_WAIT` if a count is due or unfinished. Return the latest complete result."""
        if self._steps is None and perf_counter() >= self._next_count_at:
            self._steps = subtree_exposition(self._source.subtrees())
        with trio.move_on_after(MAX_COUNTING_WAIT):
            async with self._counting:  # concurrent scrapes would each take a step between two turns
                while self._steps is not None:
                    self._take_steps(self._steps)
                    await trio.lowlevel.checkpoint()
        return self._latest

    def _take_steps(self, steps: Generator[None, None, bytes]) -> None:
        """Advance the count for `STEP_SECONDS`, and postpone the next count in proportion to the time spent."""
        begin = perf_counter()
        try:
            while perf_counter() < begin + STEP_SECONDS:
                next(steps)
        except StopIteration as end:
            self._steps = None
            self._latest = end.value
        delay = min(CACHE_FACTOR * (perf_counter() - begin), MAX_CACHE_SECONDS)
        self._next_count_at = max(self._next_count_at, begin) + delay


class HttpServer:
    """Answers the requests at the `http` address, in tasks beside the server's main loop."""

    def __init__(self, source: StatisticsSource) -> None:
        self._source = source
        self._connections: dict[trio.CancelScope, str] = {}
        """Address of each connection, oldest connection first."""
        self._answering = trio.Lock()
        self._subtrees = _SubtreeMetrics(source)

    async def run(self, listener: trio.abc.Listener[trio.SocketStream]) -> NoReturn:
        """Answer requests until cancelled. `listener` stays open, because a server that restarts itself uses it
        again."""
        async with trio.open_nursery() as nursery:
            while True:
                try:
                    stream = await listener.accept()
                except OSError:
                    await trio.sleep(ACCEPT_PAUSE)
                    continue
                if len(self._connections) >= MAX_CONNECTIONS:
                    self._drop_one()
                scope = trio.CancelScope(deadline=trio.current_time() + CONNECTION_TIMEOUT)
                self._connections[scope] = _read_peer_host(stream)
                nursery.start_soon(self._serve, stream, scope)

    def _drop_one(self) -> None:
        """Close the oldest connection of the address with the most connections."""
        busiest, _ = Counter(self._connections.values()).most_common(1)[0]
        oldest = next(scope for scope, host in self._connections.items() if host == busiest)
        del self._connections[oldest]
        oldest.cancel()

    async def _serve(self, stream: trio.SocketStream, scope: trio.CancelScope) -> None:
        try:
            with scope:
                async with stream:
                    await self._serve_request(stream)
        except trio.BrokenResourceError, trio.ClosedResourceError:
            pass  # the client disconnected
        finally:
            self._connections.pop(scope, None)

    async def _serve_request(self, stream: trio.SocketStream) -> None:
        """Read one request, send its answer, and wait for the client to close the connection."""
        http = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEAD_BYTES)
        has_body = True
        subtrees = b""
        try:
            with trio.move_on_after(REQUEST_TIMEOUT):
                request = http.next_event()
                while request is h11.NEED_DATA:
                    http.receive_data(await stream.receive_some(READ_BYTES))
                    request = http.next_event()
        except h11.RemoteProtocolError as error:
            answer = _build_text_answer(error.error_status_hint, f"{error}\n")
        else:
            if not isinstance(request, h11.Request):
                return  # the client has closed the connection, or has sent no complete request in time
            async with self._answering:  # an answer blocks the main loop, so a turn must run between two answers
                answer = self._answer(request)
            is_metrics = answer.content_type == CONTENT_TYPE
            if is_metrics:  # outside the lock, so that health probes do not wait
                subtrees = await self._subtrees.refresh()
            has_body = request.method != b"HEAD"

        status, content_type, body, headers = answer
        head = h11.Response(
            status_code=status,
            headers=[
                ("Content-Type", content_type),
                *headers,
                ("Content-Length", str(len(body) + len(subtrees))),
                ("Connection", "close"),
            ],
        )
        await stream.send_all(http.send(head) + (body if has_body else b""))
        if has_body and subtrees:  # sent separately, to avoid copying megabytes for each connection
            await stream.send_all(subtrees)
        await stream.send_eof()

        # Discard further input: closing with unread data would reset the connection.
        for _ in range(MAX_IGNORED_READS):
            if not await stream.receive_some(READ_BYTES):
                break

    def _answer(self, request: h11.Request) -> _Answer:
        path = request.target.partition(b"?")[0].decode("ascii").rstrip("/")
        source = self._source
        if request.method not in {b"GET", b"HEAD"}:
            return _build_text_answer(405, "only GET\n", ("Allow", "GET, HEAD"))
        match path:
            case "/metrics":
                return _Answer(200, CONTENT_TYPE, source.cache.get(path, lambda: exposition(source.collect())))
            case "/health/live":
                return _build_text_answer(200, "live\n")
            case "/health/ready":
                if reason := source.collect().health.why_not_ready:
                    return _build_text_answer(503, f"not ready: {reason}\n")
                return _build_text_answer(200, "ready\n")
            case "/commands/ruok":
                return _build_command_answer("ruok", source.collect())
            case "/commands/monitor" | "/commands/mntr":
                return source.cache.get(path, lambda: _build_command_answer("monitor", source.collect()))
            case _:
                return _build_text_answer(404, f"not found; this port has only {', '.join(PATHS)}\n")


def _build_command_answer(name: str, stats: Statistics) -> _Answer:
    """Return the answer of ZooKeeper's AdminServer, whose status is 200 even without a leader. The JSON is indented,
    because health checks search for a line with "error" and null."""
    document: dict[str, object] = {"command": name, "error": NOT_SERVING if stats.mode is None else None}
    if name == "monitor" and stats.mode is not None:
        document |= collect_mntr_values(stats)
    return _Answer(200, "application/json", msgspec.json.format(msgspec.json.encode(document)) + b"\n")


def _build_text_answer(status: int, text: str, *headers: tuple[str, str]) -> _Answer:
    return _Answer(status, "text/plain; charset=utf-8", text.encode(), headers)


def _read_peer_host(stream: trio.SocketStream) -> str:
    try:
        return str(stream.socket.getpeername()[0])
    except OSError:
        return ""  # the client disconnected
