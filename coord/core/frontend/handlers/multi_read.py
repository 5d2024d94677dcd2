"""The request multiRead: several getData and getChildren that show the tree at one moment.

The server answers a multiRead in one piece, so no write comes between its reads. No heartbeat is sent meanwhile. A turn
may serve two such requests, so the limits of this module keep all work of one request below 0.1 s.
"""

from collections import Counter
from collections.abc import Callable
from itertools import islice
from typing import Final

from coord.core.frontend.handlers.listings import encode_names
from coord.core.frontend.request import BODY, Caller, LimitExceeded
from coord.core.frontend.subtrees.view import TreeView, View
from coord.core.state.znodes.acl import READ, Acl, permits
from coord.core.state.znodes.znode import ROOT, Znode
from coord_protocol.errors import Code
from coord_protocol.multi import END, encode_error_result, encode_result, iterate_multi_read_request
from coord_protocol.requests import OpCode

MAX_MULTI_READS: Final = 10_000
"""Number of reads in one multiRead: 45 ms for small znodes (measured)."""

MAX_MULTI_READ_CHILDREN: Final = 10_000
"""Number of children that one multiRead lists. Their names are sorted for each request, in up to 20 ms."""

MAX_MULTI_READ_ACLS: Final = 200
"""Number of different ACLs that one multiRead checks. The slowest check, of eight IPv6 networks, takes 0.1 ms."""

_COMPUTED_BYTES: Final = 400
"""Bytes that are charged for computing one znode of a backend, which takes four times as long as a plain read."""

_RESULT_BYTES: Final = 81
"""Length of the result of a getData without the data. These bytes of each read do not count for the length limit of the
reply, so that a client can read `MAX_MULTI_READS` small znodes."""


class MultiRead:
    """Answers one multiRead."""

    def __init__(self, view: View, caller: Caller, reaches: Callable[[str], bool], max_reply_bytes: int) -> None:
        self._reaches = reaches
        self._view = view
        self._caller = caller
        self._max_reply = max_reply_bytes
        self._reply_bytes = 0
        self._listed_children = 0

        self._computed_bytes = 0
        """Length of the data that a backend's view has computed, which takes time even if the reply lacks the data."""

        self._checked: dict[int, tuple[Acl, bool]] = {}
        """Each checked ACL, and whether it lets the caller read. The key is the ACL's `id`, because hashing a long ACL
        is slower than checking it. Znodes with equal short ACLs share one object."""

    def answer(self, frame: bytes) -> bytes:
        """Return the body of the reply. Raises `MarshallingError` or `LimitExceeded`."""
        requests = islice(iterate_multi_read_request(frame, BODY), MAX_MULTI_READS + 1)
        reads = [(opcode, read.path or ROOT) for opcode, read in requests]  # type: ignore[attr-defined]
        if len(reads) > MAX_MULTI_READS:
            raise _refusal("too many reads", f"MAX_MULTI_READS = {MAX_MULTI_READS}")

        # Start below zero, because the fixed part of each result does not count towards the limit.
        self._reply_bytes = -_RESULT_BYTES * len(reads)
        results: dict[tuple[OpCode, str], bytes] = {}
        for read, times in Counter(reads).items():
            results[read] = result = self._read(*read)
            self._reply_bytes += times * len(result)
            self._check_length(self._reply_bytes)
        return b"".join([*(results[read] for read in reads), END])

    def _read(self, opcode: OpCode, path: str) -> bytes:
        """Return the encoded result of one getData or getChildren."""
        if not self._reaches(path):
            return encode_error_result(Code.NO_AUTH)
        znode = self._view.find(path)
        if znode is None:
            return encode_error_result(Code.NO_NODE)
        if type(self._view) is not TreeView:
            self._computed_bytes += _COMPUTED_BYTES + len(znode.data or b"")
            self._check_length(self._computed_bytes)
        if not self._may_read(znode.acl):
            return encode_error_result(Code.NO_AUTH)
        return encode_result(opcode, znode.get_data_body() if opcode is OpCode.GET_DATA else self._list(path, znode))

    def _may_read(self, acl: Acl) -> bool:
        if id(acl) not in self._checked:
            if len(self._checked) == MAX_MULTI_READ_ACLS:
                raise _refusal("too many different ACLs", f"MAX_MULTI_READ_ACLS = {MAX_MULTI_READ_ACLS}")
            self._checked[id(acl)] = acl, permits(acl, READ, self._caller.identities)
        return self._checked[id(acl)][1]

    def _list(self, path: str, znode: Znode) -> bytes:
        """Return the encoded names of a znode's children. The limits are checked before the names are encoded."""
        self._listed_children += znode.child_count
        if self._listed_children > MAX_MULTI_READ_CHILDREN:
            raise _refusal("too many children", f"MAX_MULTI_READ_CHILDREN = {MAX_MULTI_READ_CHILDREN}")
        characters = sum(map(len, znode.children or ())) - znode.child_count * len(f"{path}/")
        self._check_length(self._reply_bytes + characters)
        return encode_names(path, znode)

    def _check_length(self, size: int) -> None:
        if size > self._max_reply:
            raise _refusal("too much data", f"limits.max_frame_bytes = {self._max_reply}")


def _refusal(excess: str, limit: str) -> LimitExceeded:
    return LimitExceeded(f"a multiRead with {excess} (send its reads in several requests)", limit)
