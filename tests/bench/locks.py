"""Contenders that pass one lock around. Each releases the lock as soon as it holds it, and then queues again.

coord and ZooKeeper both get the requests of ZooKeeper's lock recipe, so that the servers are compared and not
the client libraries. etcd has a lock service, which is called through its JSON gateway.
"""

import base64
import json
import secrets
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Any, Final, NamedTuple, Protocol

from coord.admin.four_letter_words import open_socket
from coord.cli.bench.load import SESSION_TIMEOUT_MS, LoadError
from coord.cli.bench.workloads import create_request
from coord_client._session.connection import Connection, ConnectionPhase, Hello, Notified
from coord_client._session.request import ANSWER_OFFSET, Request, RequestState
from coord_protocol.address import Address
from coord_protocol.errors import Code
from coord_protocol.frames import PING_XID, REQUEST_HEADER, frame
from coord_protocol.records import OPEN_ACL_UNSAFE
from coord_protocol.requests import (
    ANY_VERSION,
    CreateMode,
    CreateRequest,
    CreateResponse,
    DeleteRequest,
    ExistsRequest,
    GetChildrenRequest,
    GetChildrenResponse,
    OpCode,
)
from tests.bench.ensembles import Ensemble

CONTENDERS: Final = 10
TIMEOUT: Final = 20.0  # seconds for one answer or one lock grant
PING_AFTER: Final = 0.5
"""Seconds of silence after which a contender sends a ping. Now and then, ZooKeeper 3.8 holds a committed write back
until the next request arrives."""


class Holding(NamedTuple):
    """One time that a contender has held the lock."""

    at_ns: int
    """Time at which the contender got the lock and began to release it, by `time.perf_counter_ns`."""
    server: int
    """Number of the contender's server."""
    release: int
    """Zxid or revision of the release."""


class Contender(Protocol):
    def acquire(self) -> None: ...

    def release(self) -> int:
        """Release the lock, and return the zxid or revision of that write."""
        ...

    def close(self) -> None: ...


class ZnodeContender:
    """A session that queues with an ephemeral sequential znode, and watches the znode before its own."""

    def __init__(self, address: Address, path: str) -> None:
        self._path = path
        self._own = ""
        self._is_notified = False
        self._connection = Connection(Hello(SESSION_TIMEOUT_MS / 1000), time.monotonic())
        self._socket = open_socket(address, PING_AFTER, None)
        self._socket.sendall(self._connection.take_bytes())
        self._receive_until(lambda: self._connection.phase is ConnectionPhase.OPEN)
        self._ask(OpCode.CREATE, create_request(path, b""), Code.NODE_EXISTS)

    def acquire(self) -> None:
        create = CreateRequest(f"{self._path}/n-", b"", OPEN_ACL_UNSAFE, CreateMode.EPHEMERAL_SEQUENTIAL)
        self._own = CreateResponse.decode(self._ask(OpCode.CREATE, create.encode()).frame, ANSWER_OFFSET).path
        while ahead := [znode for znode in self._queue() if znode < self._own]:
            self._is_notified = False
            if self._ask(OpCode.EXISTS, ExistsRequest(max(ahead), True).encode(), Code.NO_NODE).err == Code.OK:
                self._receive_until(lambda: self._is_notified)

    def release(self) -> int:
        return self._ask(OpCode.DELETE, DeleteRequest(self._own, ANY_VERSION).encode()).zxid

    def close(self) -> None:
        with self._socket:
            self._ask(OpCode.CLOSE_SESSION, b"")

    def _queue(self) -> list[str]:
        answer = self._ask(OpCode.GET_CHILDREN, GetChildrenRequest(self._path, False).encode())
        return [f"{self._path}/{name}" for name in GetChildrenResponse.decode(answer.frame, ANSWER_OFFSET).children]

    def _ask(self, opcode: OpCode, body: bytes, allowed: Code = Code.OK) -> Request:
        request = Request(opcode, body)
        self._connection.submit(request)
        self._socket.sendall(self._connection.take_bytes())
        self._receive_until(lambda: request.state is not RequestState.WAITING)
        if request.err not in {Code.OK, allowed}:
            raise LoadError(f"{opcode.name} for the lock {self._path} was answered with error {request.err}")
        return request

    def _receive_until(self, is_done: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT
        while not is_done():
            if time.monotonic() > deadline:
                raise TimeoutError(f"no progress for {TIMEOUT:g} s")
            try:
                data = self._socket.recv(1 << 16)
            except TimeoutError:
                if self._connection.phase is ConnectionPhase.OPEN:
                    self._socket.sendall(frame(REQUEST_HEADER.pack(PING_XID, OpCode.PING)))
                continue
            if not data:
                raise ConnectionError("the server closed the connection")
            events = self._connection.receive(data, time.monotonic())
            self._is_notified |= any(isinstance(event, Notified) for event in events)


class EtcdContender:
    """A lease that queues in etcd's lock service."""

    LEASE_SECONDS: Final = 600  # longer than any load, so that the lease needs no renewal

    def __init__(self, address: Address, path: str) -> None:
        self._name = base64.b64encode(path.encode()).decode()
        self._key = ""
        self._http = HTTPConnection(*address, timeout=TIMEOUT)
        self._lease = self._call("lease/grant", TTL=self.LEASE_SECONDS)["ID"]

    def acquire(self) -> None:
        self._key = self._call("lock/lock", name=self._name, lease=self._lease)["key"]

    def release(self) -> int:
        return int(self._call("lock/unlock", key=self._key)["header"]["revision"])

    def close(self) -> None:
        with closing(self._http):
            self._call("lease/revoke", ID=self._lease)

    def _call(self, method: str, **arguments: object) -> Any:
        self._http.request("POST", f"/v3/{method}", json.dumps(arguments).encode())
        answer = self._http.getresponse()
        if answer.status != 200:
            raise LoadError(f"etcd refused {method}: {answer.read().decode()}")
        return json.load(answer)


def pass_lock(ensemble: Ensemble, duration: float) -> list[Holding]:
    """Let contenders on all servers pass a lock around for at least `duration` seconds. Raises `LoadError`.

    Returns the holdings in their order. The hand-offs between them are whole passes through the queue, because a
    hand-off takes longer between some servers than between others.
    """
    open_contender = ZnodeContender if ensemble.kind.speaks_zookeeper else EtcdContender
    path = f"/coord-bench-lock-{secrets.token_hex(4)}"
    holdings: list[Holding] = []
    all_connected, stop = threading.Barrier(CONTENDERS, timeout=TIMEOUT), threading.Event()
    times: list[int] = []

    def contend(server: int) -> None:
        contender: Contender = open_contender(ensemble.addresses[server], path)
        with closing(contender):
            all_connected.wait()
            while not stop.is_set():
                contender.acquire()
                now = time.perf_counter_ns()
                if stop.is_set():
                    return  # closing the contender releases the lock
                times.append(now)
                if len(times) % CONTENDERS == 1 and now - times[0] >= duration * 1e9:
                    stop.set()
                holdings.append(Holding(now, server, contender.release()))

    try:
        with ThreadPoolExecutor(CONTENDERS) as threads:
            list(threads.map(contend, [number % len(ensemble.addresses) for number in range(CONTENDERS)]))
    except (OSError, HTTPException, threading.BrokenBarrierError) as error:
        raise LoadError(f"a contender for a lock of {ensemble.kind.name} failed: {error!r}") from error
    return sorted(holdings)


def hand_offs_per_second(holdings: Sequence[Holding]) -> float:
    """Return the rate of hand-offs from the first holding to the last.

    >>> hand_offs_per_second([Holding(milliseconds * 10**6, 0, 0) for milliseconds in (100, 150, 300)])
    10.0
    """
    return (len(holdings) - 1) * 1e9 / (holdings[-1].at_ns - holdings[0].at_ns)
