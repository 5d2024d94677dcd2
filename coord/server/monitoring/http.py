"""HTTP server for monitoring and administration: ZooKeeper's AdminServer with the commands of `commands.py`.

  GET /commands          links to all commands
  GET /commands/<name>   JSON
  GET /metrics           for Prometheus (`metrics.py`)
  GET /health/live       200 as long as the main loop runs: a restart does not help a server that lacks a quorum
  GET /health/ready      200 if clients can use this server, otherwise 503 and the reason

Each connection has one request, and only a few connections are open at a time, because this server is only for
administrators, health checks and monitoring. h11 implements the protocol.

Only metrics and health probes are open to all (`OPEN_PATHS`). Every other path needs the password of the superuser, as
`Authorization: digest super:PASSWORD` like in ZooKeeper, or as HTTP's basic authentication. Unlike ZooKeeper's
AdminServer, this server is off by default, because port 8080 is often used by other programs.
"""

import base64
import logging
from collections import Counter
from collections.abc import Callable, Iterable
from typing import NamedTuple, NoReturn

import h11
import trio

from coord.core.state.acl import is_digest_of
from coord.server.monitoring.commands import Commands
from coord.server.monitoring.metrics import CONTENT_TYPE, exposition
from coord.server.monitoring.statistics import StatisticsSource

log = logging.getLogger("coord.server")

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

_ROOT = "/commands"

OPEN_PATHS = ("/metrics", "/health/live", "/health/ready", f"{_ROOT}/ruok", f"{_ROOT}/monitor", f"{_ROOT}/mntr")
"""Paths that need no credentials. Probes and monitoring tools that were written for ZooKeeper use the last three."""

_ONLY_OPERATORS = (
    "only for operators: give the server a super digest, and send its password with `curl --user super`, or as"
    f" `Authorization: digest super:PASSWORD`; open to all are {', '.join(OPEN_PATHS)}\n"
)


class _Answer(NamedTuple):
    status: int
    content_type: str
    body: bytes
    headers: tuple[tuple[str, str], ...] = ()
    """Additional headers, as pairs of name and value."""


class HttpServer:
    """Answers the requests at the `admin` address, in tasks beside the server's main loop."""

    def __init__(self, source: StatisticsSource, super_digest: Callable[[], str]) -> None:
        """`super_digest` returns the digest of the superuser's password. Without one, only `OPEN_PATHS` are served."""
        self._source = source
        self._super_digest = super_digest
        self._commands = Commands(source)
        self._connections: dict[trio.CancelScope, str] = {}
        """Address of each connection, oldest connection first."""
        self._answering = trio.Lock()

    async def run(self, listener: trio.abc.Listener[trio.SocketStream]) -> NoReturn:
        """Answer requests until cancelled."""
        async with listener, trio.open_nursery() as nursery:
            while True:
                try:
                    stream = await listener.accept()
                except OSError:
                    await trio.sleep(ACCEPT_PAUSE)
                    continue
                if len(self._connections) >= MAX_CONNECTIONS:
                    self._drop_one()
                scope = trio.CancelScope(deadline=trio.current_time() + CONNECTION_TIMEOUT)
                self._connections[scope] = _host_of(stream)
                nursery.start_soon(self._serve, stream, scope)

    def _drop_one(self) -> None:
        """Close the oldest connection of the address with the most connections."""
        (busiest, _), *_ = Counter(self._connections.values()).most_common(1)
        oldest = next(scope for scope, host in self._connections.items() if host == busiest)
        del self._connections[oldest]
        oldest.cancel()

    async def _serve(self, stream: trio.SocketStream, scope: trio.CancelScope) -> None:
        try:
            with scope:
                async with stream:
                    await self._serve_request(stream)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass  # the client disconnected
        finally:
            self._connections.pop(scope, None)

    async def _serve_request(self, stream: trio.SocketStream) -> None:
        http = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEAD_BYTES)
        has_body = True
        try:
            with trio.move_on_after(REQUEST_TIMEOUT):
                request = http.next_event()
                while request is h11.NEED_DATA:
                    http.receive_data(await stream.receive_some(READ_BYTES))
                    request = http.next_event()
        except h11.RemoteProtocolError as error:
            answer = _text(error.error_status_hint, f"{error}\n")
        else:
            if not isinstance(request, h11.Request):
                return  # the client has closed the connection, or has sent no complete request in time
            answer = await self._respond(request, _host_of(stream))
            has_body = request.method != b"HEAD"
        status, content_type, body, headers = answer
        head = h11.Response(
            status_code=status,
            headers=[
                ("Content-Type", content_type),
                *headers,
                ("Content-Length", str(len(body))),
                ("Connection", "close"),
            ],
        )
        parts = [http.send(head), http.send(h11.Data(data=body if has_body else b"")), http.send(h11.EndOfMessage())]
        await stream.send_all(b"".join(part for part in parts if part is not None))
        await stream.send_eof()
        for _ in range(MAX_IGNORED_READS):
            if not await stream.receive_some(READ_BYTES):
                break

    async def _respond(self, request: h11.Request, host: str) -> _Answer:
        path = request.target.partition(b"?")[0].decode("ascii").rstrip("/")
        if path not in OPEN_PATHS and not self._is_operator(request):
            if b"authorization" in dict(request.headers):
                reason = (
                    "wrong name or password for the superuser" if self._super_digest() else "no super digest is set"
                )
                log.warning("login failed for the client at %s (HTTP): %s", host, reason)
            return _text(401, _ONLY_OPERATORS, ("WWW-Authenticate", 'Basic realm="coord"'))
        async with self._answering:  # an answer blocks the main loop, so a turn must run between two answers
            return self._answer(request.method, path)

    def _is_operator(self, request: h11.Request) -> bool:
        credentials = _credentials_of(dict(request.headers).get(b"authorization", b""))
        return is_digest_of(self._super_digest(), credentials)

    def _answer(self, method: bytes, path: str) -> _Answer:
        if method not in {b"GET", b"HEAD"}:
            return _text(405, "only GET\n", ("Allow", "GET, HEAD"))
        if path == "/metrics":
            metrics = self._source.cache.get(path, lambda: exposition(self._source.collect()))
            return _Answer(200, CONTENT_TYPE, metrics)
        if path == "/health/live":
            return _text(200, "live\n")
        if path == "/health/ready":
            reason = self._source.collect().health.why_not_ready
            return _text(503, f"not ready: {reason}\n") if reason else _text(200, "ready\n")
        if path == _ROOT:
            return _page(f'<a href="{_ROOT}/{name}">{name}</a>\n<br/>\n' for name in self._commands.names)
        if not path.startswith(f"{_ROOT}/"):
            return _text(404, f"not found; see {_ROOT}, /metrics, /health/live and /health/ready\n")
        status, document = self._commands.page(path.removeprefix(f"{_ROOT}/"))
        return _Answer(status, "application/json", document)


def _text(status: int, text: str, *headers: tuple[str, str]) -> _Answer:
    return _Answer(status, "text/plain; charset=utf-8", text.encode(), headers)


def _page(lines: Iterable[str]) -> _Answer:
    return _Answer(200, "text/html; charset=utf-8", "".join(lines).encode())


def _credentials_of(authorization: bytes) -> bytes:
    """Return USER:PASSWORD from the value of an Authorization header; empty if the value is invalid.

    >>> _credentials_of(b"digest super:a b"), _credentials_of(b"Basic c3VwZXI6YQ=="), _credentials_of(b"Basic c")
    (b'super:a b', b'super:a', b'')
    """
    scheme, _, value = authorization.partition(b" ")
    try:
        return base64.b64decode(value) if scheme.lower() == b"basic" else value if scheme.lower() == b"digest" else b""
    except ValueError:
        return b""


def _host_of(stream: trio.SocketStream) -> str:
    try:
        return str(stream.socket.getpeername()[0])
    except OSError:
        return ""  # the client disconnected
