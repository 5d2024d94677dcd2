"""Transactions: operations that are all applied, or none of them.

    results = await (
        client.transaction(held.fence())       # refused as a whole if the lock was lost
        .set("/jobs/7", b"done")
        .delete("/todo/7")
        .commit()
    )

`commit` raises the error of the operation that was refused; its `op_index` is the index of that operation. There is one
result per operation: the path for a create, the `Stat` for a set, None for a delete or check.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple, Self

from coord_client.lease_key import LeaseKey
from coord_protocol.arguments import require_seconds
from coord_protocol.errors import ApiError, CoordError, LocalProtocolError, error_for
from coord_protocol.extensions import CreateWithLeaseRequest
from coord_protocol.jute import Record
from coord_protocol.multi import Operation, Result, culprit_of
from coord_protocol.records import ACL, Stat
from coord_protocol.requests import (
    ANY_VERSION,
    CheckVersionRequest,
    Create2Response,
    CreateMode,
    CreateRequest,
    CreateResponse,
    CreateTTLRequest,
    DeleteRequest,
    OpCode,
    SetDataRequest,
    SetDataResponse,
)


def create_mode(*, ephemeral: bool, sequence: bool) -> CreateMode:
    """Return the flags of a create request."""
    if sequence:
        return CreateMode.EPHEMERAL_SEQUENTIAL if ephemeral else CreateMode.PERSISTENT_SEQUENTIAL
    return CreateMode.EPHEMERAL if ephemeral else CreateMode.PERSISTENT


def creation(
    path: str,
    data: bytes,
    acl: tuple[ACL, ...],
    *,
    ephemeral: bool,
    sequence: bool,
    lease: LeaseKey | None,
    container: bool,
    ttl: float | None,
) -> Operation:
    """Return the request of `Client.create`; `path` is the path on the server."""
    if container:
        return OpCode.CREATE_CONTAINER, CreateRequest(path, data, acl, CreateMode.CONTAINER)
    if ttl is not None:
        require_seconds(ttl=ttl)
        mode = CreateMode.PERSISTENT_SEQUENTIAL_WITH_TTL if sequence else CreateMode.PERSISTENT_WITH_TTL
        return OpCode.CREATE_TTL, CreateTTLRequest(path, data, acl, mode, round(ttl * 1000))
    mode = create_mode(ephemeral=ephemeral, sequence=sequence)
    if lease is None:
        return OpCode.CREATE2, CreateRequest(path, data, acl, mode)
    return OpCode.CREATE_WITH_LEASE, CreateWithLeaseRequest(path, data, acl, mode, lease.id, lease.secret)


class Check(NamedTuple):
    """Refuse the transaction unless `path` exists and has `version`."""

    path: str
    version: int = ANY_VERSION

    def request(self, path: str) -> Operation:
        """Return the request; `path` is the path on the server."""
        return OpCode.CHECK, CheckVersionRequest(path, self.version)


class Create(NamedTuple):
    """Create the znode `path`."""

    path: str
    data: bytes = b""
    ephemeral: bool = False
    sequence: bool = False
    acl: Sequence[ACL] | None = None
    """ACL of the znode; None for the `default_acl` of the client that sends the request."""
    automatic: bool = False
    """Whether the servers delete the znode some time after its last child, unless a client has written data or an ACL
    to it. Requires coord servers."""

    def request(self, path: str, acl: tuple[ACL, ...]) -> Operation:
        """Return the request; `path` is the path on the server, and `acl` is the znode's ACL."""
        if self.automatic and (self.ephemeral or self.sequence):
            raise LocalProtocolError(f"{self.path}: an automatic znode cannot be ephemeral or sequential")
        mode = CreateMode.AUTOMATIC if self.automatic else create_mode(ephemeral=self.ephemeral, sequence=self.sequence)
        return OpCode.CREATE, CreateRequest(path, self.data, acl, mode)


class Set(NamedTuple):
    """Write the data of `path`. Refuse the transaction if the znode has another `version`."""

    path: str
    data: bytes
    version: int = ANY_VERSION

    def request(self, path: str) -> Operation:
        """Return the request; `path` is the path on the server."""
        return OpCode.SET_DATA, SetDataRequest(path, self.data, self.version)


class Delete(NamedTuple):
    """Delete `path`. Refuse the transaction if the znode has another `version`."""

    path: str
    version: int = ANY_VERSION

    def request(self, path: str) -> Operation:
        """Return the request; `path` is the path on the server."""
        return OpCode.DELETE, DeleteRequest(path, self.version)


Op = Check | Create | Set | Delete
OpResult = str | Stat | None


class Transaction:
    """List of operations that `commit` sends."""

    def __init__(self, send: Callable[[list[Op]], Awaitable[list[OpResult]]], *first: Op) -> None:
        self._send = send
        self.operations: list[Op] = list(first)

    def check(self, path: str, version: int = ANY_VERSION) -> Self:
        """Refuse the transaction unless `path` exists and has `version`."""
        self.operations.append(Check(path, version))
        return self

    def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        ephemeral: bool = False,
        sequence: bool = False,
        acl: Sequence[ACL] | None = None,
    ) -> Self:
        """Create `path`, with the client's `default_acl` unless `acl` is given."""
        self.operations.append(Create(path, data, ephemeral, sequence, acl))
        return self

    def set(self, path: str, data: bytes, version: int = ANY_VERSION) -> Self:
        """Write the data of `path`."""
        self.operations.append(Set(path, data, version))
        return self

    def delete(self, path: str, version: int = ANY_VERSION) -> Self:
        """Delete `path`."""
        self.operations.append(Delete(path, version))
        return self

    async def commit(self) -> list[OpResult]:
        """Apply all operations and return their results, or raise the error of the operation that was refused."""
        return await self._send(self.operations)


def failure_of(operations: list[Op], results: list[Result]) -> CoordError | None:
    """Return the error of a refused transaction; None if it was applied."""
    culprit = culprit_of(results)
    if culprit is None:
        return None
    index, code = culprit
    error = error_for(code, operations[index].path, f"operation {index + 1} of {len(operations)}")
    if isinstance(error, ApiError):
        error.op_index = index
    return error


def result_of(record: Record | None, to_client: Callable[[str], str]) -> OpResult:
    """Return the caller's result of one operation. `to_client` converts the server's path to the client's."""
    match record:
        case CreateResponse() | Create2Response():
            return to_client(record.path)
        case SetDataResponse():
            return record.stat
        case _:
            return None
