"""Replaces `INHERITED_ACL` by the open ACL for a ZooKeeper.

The replacement happens when a request is sent, because a write can wait for a connection, or continue on another
server. The client cannot derive the ACL itself: a server hides password hashes, and a read before each create would let
later writes overtake it. The client reads the ancestors' ACLs afterwards instead, and warns if one is protected.
"""

from collections.abc import Callable, Coroutine
from typing import Any, Final, Protocol

from coord_client._runtime.logs import log
from coord_client._session.options import SessionOptions
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_protocol.acls import derive_child_acl
from coord_protocol.errors import CoordError, MarshallingError, NoAuth
from coord_protocol.extensions.znodes import PutTTLRequest
from coord_protocol.jute import Record
from coord_protocol.leases import AcquireLeaseRequest, CreateWithLeaseRequest
from coord_protocol.locks import ContendRequest
from coord_protocol.multi import encode_multi_request, iterate_multi_request
from coord_protocol.paths import is_within, parent_of
from coord_protocol.records import INHERITANCE_SCHEME, INHERITED_ACL, OPEN_ACL_UNSAFE
from coord_protocol.requests import (
    CreateRequest,
    CreateTTLRequest,
    GetACLRequest,
    GetACLResponse,
    OpCode,
    SetACLRequest,
)

_RECORDS: Final[dict[int, type[Record]]] = {
    OpCode.CREATE: CreateRequest,
    OpCode.CREATE2: CreateRequest,
    OpCode.CREATE_CONTAINER: CreateRequest,
    OpCode.CREATE_TTL: CreateTTLRequest,
    OpCode.SET_ACL: SetACLRequest,
    OpCode.PUT_TTL: PutTTLRequest,
    OpCode.CONTEND: ContendRequest,
    OpCode.ACQUIRE_LEASE: AcquireLeaseRequest,
    OpCode.CREATE_WITH_LEASE: CreateWithLeaseRequest,
}
"""The requests other than multi that can have `INHERITED_ACL`."""

MAX_CHECKED_ZNODES: Final = 1000
"""Maximum number of ACLs that one client reads for its warning. This bounds the additional requests and the memory."""


class FallbackOwner(Protocol):
    """The part of `Session` that the fallback uses."""

    options: SessionOptions

    @property
    def is_application(self) -> bool: ...

    def start_soon(self, function: Callable[..., Coroutine[Any, Any, None]], *args: object) -> None: ...

    async def call(self, request: Request) -> Request: ...


class AclFallback:
    """Adapts the requests of one session, and warns at most once."""

    def __init__(self, session: FallbackOwner) -> None:
        self._session = session
        self._checked: set[str] = set()
        self._has_warned = False

    def adapt_body(self, request: Request) -> bytes:
        """Return the request's body without `INHERITED_ACL`."""
        body = request.body
        opcode = request.opcode
        if (opcode != OpCode.MULTI and opcode not in _RECORDS) or INHERITANCE_SCHEME not in body:
            return body

        try:
            if opcode != OpCode.MULTI:
                return self._open(_RECORDS[opcode].decode(body)).encode()
            return encode_multi_request((kind, self._open(record)) for kind, record in iterate_multi_request(body, 0))
        except MarshallingError:  # another ACL has too many entries, and the server refuses the request
            return body

    def _open(self, record: Any) -> Record:
        if getattr(record, "acl", None) == INHERITED_ACL:
            record.acl = OPEN_ACL_UNSAFE
            self._check_ancestors(record.path)
        assert isinstance(record, Record)
        return record

    def _check_ancestors(self, path: str) -> None:
        """Start to read the ACLs that a new znode may have missed. The reads follow the write on its connection."""
        if self._has_warned or self._session.is_application or is_within(path, "/zookeeper"):
            return

        ancestor = parent_of(path)
        while ancestor != "/" and ancestor not in self._checked and len(self._checked) < MAX_CHECKED_ZNODES:
            self._checked.add(ancestor)
            self._session.start_soon(self._warn_if_protected, ancestor)
            ancestor = parent_of(ancestor)

    async def _warn_if_protected(self, path: str) -> None:
        try:
            answer = await self._session.call(Request(OpCode.GET_ACL, GetACLRequest(path).encode(), path))
            is_protected = derive_child_acl(GetACLResponse.decode(answer.frame, ANSWER_OFFSET).acl) != OPEN_ACL_UNSAFE
        except NoAuth:
            is_protected = True
        except CoordError:
            self._checked.discard(path)  # it may exist for the next write
            return

        if is_protected and not self._has_warned:
            self._has_warned = True
            warn = self._session.options.warn_of_open_znodes or log.warning
            warn(
                f"{path} is protected, but new znodes below it are open to all clients, because the server is a"
                " ZooKeeper: set a default ACL"
            )
