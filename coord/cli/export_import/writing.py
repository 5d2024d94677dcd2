"""Write the changes of an import.

The requests are built here, because the client's API has neither null data nor `raiseSequence`.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final, NamedTuple, TypeVar

from coord.admin.requests import commit_operations, request_size
from coord.cli.common.progress import Tally
from coord.cli.export_import.changes import Difference
from coord.cli.export_import.crdts import check_default_acl
from coord.cli.export_import.document import Content
from coord.core.state.znodes.acl import is_admissible
from coord_client import ACL, Check, Client
from coord_protocol.errors import Code, NoAuth, NoNode, RequestTooLarge, error_for
from coord_protocol.extensions import RaiseSequenceRequest
from coord_protocol.multi import Operation
from coord_protocol.requests import CreateMode, CreateRequest, DeleteRequest, OpCode, SetDataRequest

T = TypeVar("T")

OVERHEAD_BYTES: Final = 100
"""Upper bound for the bytes that an operation or its reply takes beside the operation's record."""


class _Write(NamedTuple):
    """Operations on one znode that belong in the same transaction."""

    path: str
    operations: list[Operation]

    is_last: bool = True
    """Whether these operations finish the change of the znode."""

    @property
    def size(self) -> int:
        return sum(OVERHEAD_BYTES + len(record.encode()) for _, record in self.operations)


async def check_changes(client: Client, changes: Sequence[Difference]) -> None:
    """Raise an error for an invalid ACL, a znode that is too large, or an unknown CRDT subtree. Change nothing."""
    await check_default_acl(client, changes)
    for change in changes:
        _check_acl(client, change.path, change.new_acl)
    for batch in _batches(client, changes):
        _check_size(client, batch)
        with suppress(NoNode, NoAuth):  # a server refuses a transaction with a CRDT znode before it applies any check
            await client.transaction(*(Check(write.path) for write in batch))


def check_creation(client: Client, path: str, content: Content) -> None:
    """Raise an error if a znode has an invalid ACL, or is too large to be created by one transaction."""
    _check_acl(client, path, content.acl)
    _check_size(client, [creation(client, path, content)])


def _check_acl(client: Client, path: str, acl: Sequence[ACL] | None) -> None:
    if client.session.has_extensions and not is_admissible(acl or ()):
        raise error_for(Code.INVALID_ACL, path, "correct its ACL in the file, or add --no-acls")


def _check_size(client: Client, batch: Sequence[_Write]) -> None:
    if (size := request_size(_operations(batch))) > client.session.max_request_bytes:
        raise RequestTooLarge(batch[0].path, size, client.session.max_request_bytes)


async def write_changes(client: Client, changes: Sequence[Difference], tally: Tally) -> None:
    """Write the changes in their order, in one transaction if they fit into one. `tally` counts the finished changes.

    A transaction cannot set an ACL. ACLs are set first, so that new data is never readable under an old ACL. An ACL
    that only forbids writes is set last, because it may forbid these very changes. That does not apply to a CRDT znode,
    whose new children inherit its ACL.
    """
    tally.update(0, len(changes))
    with_acls = [change for change in changes if change.old and change.new_acl]
    for change in with_acls:
        if change.is_crdt or not change.only_forbids_writes:
            await _set_acl(client, change, tally)
    for batch in _batches(client, changes):
        await commit_operations(client, _operations(batch), [write.path for write in batch for _ in write.operations])
        tally.done += sum(write.is_last for write in batch)
    for change in changes:
        if change.crdt_write is not None:
            await _write_crdt(client, change, change.crdt_write)
            tally.done += 1
    for change in with_acls:
        if change.only_forbids_writes and not change.is_crdt:
            await _set_acl(client, change, tally)


async def _write_crdt(client: Client, change: Difference, data: bytes) -> None:
    if change.old is None:
        await client.create(change.path, data, acl=change.new_acl)
    else:
        await client.set(change.path, data)


async def _set_acl(client: Client, change: Difference, tally: Tally) -> None:
    assert change.old is not None
    assert change.new_acl is not None
    await client.set_acl(change.path, change.new_acl, change.old.stat.aversion)
    tally.done += not change.needs_transaction and change.crdt_write is None  # otherwise the data is still missing


def _operations(batch: Sequence[_Write]) -> list[Operation]:
    return [operation for write in batch for operation in write.operations]


def _batches(client: Client, changes: Iterable[Difference]) -> Iterator[list[_Write]]:
    """Return the writes of the changes, grouped into transactions."""
    writes = (write for change in changes if change.needs_transaction for write in _writes(client, change))
    return in_batches(client, writes, lambda write: write.size)


def in_batches(client: Client, items: Iterable[T], size_of: Callable[[T], int]) -> Iterator[list[T]]:
    """Group items into transactions of up to half the size that the server accepts. A larger item is alone."""
    batch: list[T] = []
    room = limit = client.session.max_request_bytes // 2
    for item in items:
        size = size_of(item)
        if batch and size > room:
            yield batch
            batch, room = [], limit
        batch.append(item)
        room -= size
    if batch:
        yield batch


def creation(client: Client, path: str, content: Content) -> _Write:
    """Return the write that creates a persistent znode."""
    full, acl = client.session.chroot.to_server(path), content.acl or client.default_acl
    return _Write(path, [(OpCode.CREATE, CreateRequest(full, content.data, acl, CreateMode.PERSISTENT))])


def _writes(client: Client, change: Difference) -> Iterator[_Write]:
    """Yield the writes of a change. They fail if the znode has changed meanwhile."""
    path, old, new, creates = change.path, change.old, change.new, change.creates
    full, version = client.session.chroot.to_server(path), old.stat.version if old else 0
    if new is None:
        yield _Write(path, [(OpCode.DELETE, DeleteRequest(full, version))])
        return
    setting: list[Operation] = [(OpCode.SET_DATA, SetDataRequest(full, new.data, version))]
    raising: list[Operation] = [(OpCode.RAISE_SEQUENCE, RaiseSequenceRequest(full, creates))] if creates else []
    storing = creation(client, path, new).operations if old is None else setting if old.data != new.data else []
    if (whole := _Write(path, storing + raising)).size <= client.session.max_request_bytes:
        yield whole
        return
    # The largest data fits only into a setData of its own.
    if old is None:
        yield creation(client, path, new._replace(data=b""))._replace(is_last=False)
    yield _Write(path, setting, is_last=not raising)
    if raising:
        yield _Write(path, raising)
