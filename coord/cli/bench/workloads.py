"""Workloads: requests that are encoded in advance, so that sending one only inserts its xid.

A workload uses the subtree of its own znode, `/coord-bench-…`. The children `k00000`, `k00001`, … are the keys that are
written and read. The children `s00000`, … are the parents below which each session creates znodes.
"""

import random
from collections.abc import Iterator, Sequence
from itertools import chain, count, islice, repeat
from typing import Protocol

from coord_protocol.frames import LENGTH
from coord_protocol.records import OPEN_ACL_UNSAFE
from coord_protocol.requests import (
    ANY_VERSION,
    CreateMode,
    CreateRequest,
    GetDataRequest,
    OpCode,
    SetDataRequest,
    SyncRequest,
)

XID_BYTES = 4
ROTATION = 8192  # number of prepared operations, in random order
SPACING = 509  # distance between the sessions' starting points; a prime, so that they are spread evenly

Template = tuple[bytes, bytes]
"""The bytes of an encoded request before and after its xid. It is a plain tuple, because `bytes.join` would copy a
named tuple."""


class Workload(Protocol):
    """The requests that the sessions of a load send."""

    requests_per_operation: int
    """Number of requests in one operation: 2 for sync+get. An operation is complete when its last request is
    answered."""

    def requests(self, session: int) -> Iterator[Template]:
        """Return an endless iterator over the requests of the session with this number."""
        ...


def template(opcode: OpCode, body: bytes) -> Template:
    after_xid = LENGTH.pack(opcode) + body
    before_xid = LENGTH.pack(XID_BYTES + len(after_xid))
    return before_xid, after_xid


def key_path(root: str, key: int) -> str:
    """Path of a key's znode.

    >>> key_path("/coord-bench-1", 7)
    '/coord-bench-1/k00007'
    """
    return f"{root}/k{key:05d}"


def parent_path(root: str, session: int) -> str:
    return f"{root}/s{session:05d}"


def child_path(root: str, session: int, number: int) -> str:
    return f"{parent_path(root, session)}/n{number:010d}"


def create_request(path: str, data: bytes) -> bytes:
    return CreateRequest(path, data, OPEN_ACL_UNSAFE, CreateMode.PERSISTENT).encode()


class Rotation:
    """A workload that repeats a fixed list of operations. Each session starts at another position of the list."""

    def __init__(self, operations: Sequence[Sequence[Template]]) -> None:
        """All operations must have the same number of requests."""
        self.requests_per_operation = len(operations[0])
        self._requests = [request for operation in operations for request in operation]

    def requests(self, session: int) -> Iterator[Template]:
        start = session * SPACING * self.requests_per_operation % len(self._requests)
        # Not `cycle`, which would keep a copy of the list for each session.
        first_pass = islice(self._requests, start, None)
        later_passes = chain.from_iterable(repeat(self._requests))
        return chain(first_pass, later_passes)


class Creates:
    """A workload in which each operation creates a new znode below the session's parent."""

    requests_per_operation = 1

    def __init__(self, root: str, data: bytes) -> None:
        self._root = root
        # All paths have the same length, so one encoded request serves as the pattern for all others.
        path = child_path(root, 0, 0)
        self._before_xid, after_xid = template(OpCode.CREATE, create_request(path, data))
        self._before_path, self._after_path = after_xid.split(path.encode())

    def requests(self, session: int) -> Iterator[Template]:
        before_number = self._before_path + f"{parent_path(self._root, session)}/n".encode()
        for number in count():
            yield self._before_xid, b"%b%010d%b" % (before_number, number, self._after_path)


def parse_mix(text: str) -> str:
    """Check the name of a mix of operations, such as `set` or `90/10`, and return it. Raises `ValueError`."""
    reads, _, writes = text.partition("/")
    is_share = reads.isdigit() and writes.isdigit() and int(reads) + int(writes) == 100
    if not is_share and text not in {"set", "get", "sync+get", "create"}:
        raise ValueError(f"{text!r} is not set, get, sync+get, create, or a share such as 90/10")
    return text


def build_workload(mix: str, root: str, keys: int, data: bytes) -> Workload:
    """Return the workload for `mix`: set, get, sync+get, create, or reads/writes in percent."""
    if mix == "create":
        return Creates(root, data)

    paths = [key_path(root, key) for key in range(keys)]
    sets = [template(OpCode.SET_DATA, SetDataRequest(path, data, ANY_VERSION).encode()) for path in paths]
    gets = [template(OpCode.GET_DATA, GetDataRequest(path, False).encode()) for path in paths]
    syncs = [template(OpCode.SYNC, SyncRequest(path).encode()) for path in paths]

    rng = random.Random(mix)  # the same requests in every run
    drawn_keys = [rng.randrange(keys) for _ in range(ROTATION)]
    if mix == "sync+get":
        return Rotation([(syncs[key], gets[key]) for key in drawn_keys])

    read_percent = _parse_read_percent(mix)
    operations = []
    for key in drawn_keys:
        is_read = rng.random() * 100 < read_percent
        request = gets[key] if is_read else sets[key]
        operations.append([request])
    return Rotation(operations)


def _parse_read_percent(mix: str) -> int:
    if mix == "set":
        return 0
    if mix == "get":
        return 100
    reads, _, _ = mix.partition("/")
    return int(reads)
