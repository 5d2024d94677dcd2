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
    for batch in _build_batches(client, changes):
        _check_size(client, batch)
        with suppress(NoNode, NoAuth):  # a server refuses a transaction with a CRDT znode before it applies any check
            await client.transaction(*(Check(write.path) for write in batch))


def check_creation(client: Client, path: str, content: Content) -> None:
    """Raise an error if a znode has an invalid ACL, or is too large to be created by one transaction."""
    _check_acl(client, path, content.acl)
    _check_size(client, [build_creation(client, path, content)])


def _check_acl(client: Client, path: str, acl: Sequence[ACL] | None) -> None:
    if client.session.has_extensions and not is_admissible(acl or ()):
        raise error_for(Code.INVALID_ACL, path, "correct its ACL in the file, or add --no-acls")


def _check_size(client: Client, batch: Sequence[_Write]) -> None:
    size = request_size(_list_operations(batch))
    if size > client.session.max_request_bytes:
        raise RequestTooLarge(batch[0].path, size, client.session.max_request_bytes)


async def write_changes(client: Client, changes: Sequence[Difference], tally: Tally) -> None:
    """Write the changes in their order, in one transaction if they fit into one. `tally` counts the finished changes.

    A transaction cannot set an ACL. ACLs are set first, so that new data is never readable under an old ACL. An ACL
    that only forbids writes is set last, because it may forbid these very changes. That does not apply to a CRDT znode,
    whose new children inherit its ACL.
    """
    tally.update(0, len(changes))
    acl_changes = [change for change in changes if change.old and change.new_acl]
    for change in acl_changes:
        if change.is_crdt or not change.only_forbids_writes:
            await _set_acl(client, change, tally)

    for batch in _build_batches(client, changes):
        paths = [write.path for write in batch for _ in write.operations]  # one for each operation
        await commit_operations(client, _list_operations(batch), paths)
        finished = [write for write in batch if write.is_last]
        tally.done += len(finished)

    # CRDT znodes cannot be part of a transaction.
    for change in changes:
        if change.crdt_write is not None:
            await _write_crdt(client, change, change.crdt_write)
            tally.done += 1

    # Finally, set the ACLs that could have forbidden the writes above.
    for change in acl_changes:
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
    has_data_to_write = change.needs_transaction or change.crdt_write is not None
    if not has_data_to_write:
        tally.done += 1


def _list_operations(batch: Sequence[_Write]) -> list[Operation]:
    return [operation for write in batch for operation in write.operations]


def _build_batches(client: Client, changes: Iterable[Difference]) -> Iterator[list[_Write]]:
    """Return the writes of the changes, grouped into transactions."""
    writes = (write for change in changes if change.needs_transaction for write in _build_writes(client, change))
    return in_batches(client, writes, lambda write: write.size)


def in_batches(client: Client, items: Iterable[T], measure: Callable[[T], int]) -> Iterator[list[T]]:
    """Group items into transactions of up to half the size that the server accepts. A larger item is sent alone."""
    max_batch_size = client.session.max_request_bytes // 2
    batch: list[T] = []
    batch_size = 0
    for item in items:
        size = measure(item)
        if batch and batch_size + size > max_batch_size:
            yield batch
            batch = []
            batch_size = 0
        batch.append(item)
        batch_size += size
    if batch:
        yield batch


def build_creation(client: Client, path: str, content: Content) -> _Write:
    """Return the write that creates a persistent znode."""
    server_path = client.session.chroot.to_server(path)
    acl = content.acl or client.default_acl
    request = CreateRequest(server_path, content.data, acl, CreateMode.PERSISTENT)
    return _Write(path, [(OpCode.CREATE, request)])


def _build_writes(client: Client, change: Difference) -> Iterator[_Write]:
    """Yield the writes of a change. They fail if the znode has changed meanwhile."""
    path = change.path
    old = change.old
    new = change.new
    server_path = client.session.chroot.to_server(path)
    version = old.stat.version if old else 0
    if new is None:
        yield _Write(path, [(OpCode.DELETE, DeleteRequest(server_path, version))])
        return

    set_data: Operation = (OpCode.SET_DATA, SetDataRequest(server_path, new.data, version))
    data_operations: list[Operation] = []
    if old is None:
        data_operations = build_creation(client, path, new).operations
    elif old.data != new.data:
        data_operations = [set_data]

    sequence_operations: list[Operation] = []
    if change.new_create_count:
        sequence_operations = [(OpCode.RAISE_SEQUENCE, RaiseSequenceRequest(server_path, change.new_create_count))]

    whole = _Write(path, data_operations + sequence_operations)
    if whole.size <= client.session.max_request_bytes:
        yield whole
        return

    # Data close to the size limit fits only in a plain setData request, so split the change into several writes.
    if old is None:
        empty_creation = build_creation(client, path, new._replace(data=b""))
        yield empty_creation._replace(is_last=False)
    yield _Write(path, [set_data], is_last=not sequence_operations)
    if sequence_operations:
        yield _Write(path, sequence_operations)
