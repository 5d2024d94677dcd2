"""Multi: several operations as one `Transaction`. Each operation sees the results of the earlier operations."""

from collections.abc import Callable
from typing import Final

from coord.core.state.log import command_bodies as bodies
from coord.core.state.log.commands import (
    AUTOMATIC,
    HEAD,
    LENGTH_OF_COMMAND,
    OPCODE,
    PERSISTENT,
    TTL_MODES,
    CommandKind,
    decode_create,
    decode_path,
    decode_raise_sequence,
    decode_set_data,
)
from coord.core.state.outcomes import STEP, STEP_BYTES, MultiDone, MultiFailed, Outcome, Steps
from coord.core.state.queues import queue_operations
from coord.core.state.znodes import znode_operations
from coord.core.state.znodes.acl import LongAcl, fix_up
from coord.core.state.znodes.transaction import Transaction
from coord_protocol.errors import Code
from coord_protocol.extensions import MAX_NUMBER_LENGTH
from coord_protocol.paths import is_valid_path, parent_of
from coord_protocol.requests import ANY_VERSION


def apply_multi(transaction: Transaction, data: bytes, offset: int, end: int) -> Steps:
    """Apply the operations in data[offset:end], with pauses."""
    start = offset
    results: list[tuple[int, Outcome]] = []
    pause_at, paused_size = offset + STEP_BYTES, 0
    while offset < end:
        (opcode,) = OPCODE.unpack_from(data, offset)
        offset += OPCODE.size
        kind, length, _, _, number, path_length = HEAD.unpack_from(data, offset)
        body = offset + HEAD.size
        offset += length
        outcome = _OPERATIONS[kind](transaction, data, body, offset, number, path_length)
        if type(outcome) is Code:
            yield from transaction.revert()
            return MultiFailed(len(results), outcome, _count(data, start, end))
        results.append((opcode, outcome))
        # Long ACLs take long, and one operation may make many changes.
        if len(results) % STEP == 0 or offset > pause_at or transaction.size > paused_size + 2 * STEP:
            pause_at, paused_size = offset + STEP_BYTES, transaction.size
            yield
    yield from transaction.commit()
    return MultiDone(results)


def _create(transaction: Transaction, data: bytes, body: int, end: int, number: int, path_length: int) -> Outcome:
    return transaction.create(*decode_create(data, body, end, number, path_length))


def _delete(transaction: Transaction, data: bytes, body: int, end: int, version: int, path_length: int) -> Outcome:
    return transaction.delete(decode_path(data, body, path_length), version)


def _set_data(transaction: Transaction, data: bytes, body: int, end: int, version: int, path_length: int) -> Outcome:
    return transaction.set_data(*decode_set_data(data, body, end, path_length), version)


def _check(transaction: Transaction, data: bytes, body: int, end: int, version: int, path_length: int) -> Outcome:
    return znode_operations.check(transaction.tree, transaction.session, decode_path(data, body, path_length), version)


def _check_children(
    transaction: Transaction, data: bytes, body: int, end: int, number: int, path_length: int
) -> Outcome:
    expected = bodies.CheckChildren.decode(data[body + path_length : end])
    return transaction.check_children(decode_path(data, body, path_length), expected.pzxid, expected.mzxids)


def _check_lease(transaction: Transaction, data: bytes, body: int, end: int, number: int, path_length: int) -> Outcome:
    lease = transaction.leases.lease(bodies.CheckLease.decode(data[body:end]).lease)
    return Code.NO_LEASE if lease is None else None


def _raise_sequence(
    transaction: Transaction, data: bytes, body: int, end: int, version: int, path_length: int
) -> Outcome:
    path, creates = decode_raise_sequence(data, body, end, path_length)
    return transaction.raise_sequence(path, creates)


def _ensure_path(transaction: Transaction, data: bytes, body: int, end: int, number: int, path_length: int) -> Outcome:
    """Apply ensurePath: see `EnsurePathRequest`."""
    path, content, acl, mode, _, ttl_ms = decode_create(data, body, end, number, path_length)
    znodes = transaction.tree.znodes
    transaction.tree.indexes.note_access(path)
    if path in znodes:
        return None
    if mode not in (PERSISTENT, AUTOMATIC, TTL_MODES[0]) or not is_valid_path(path):
        return Code.BAD_ARGUMENTS
    # Checking a long ACL takes up to 40 ms, which must not be repeated for each ancestor.
    if isinstance(fixed := fix_up(acl, transaction.session.identities), LongAcl):
        acl = fixed
    missing = [parent_of(path)]
    while missing[-1] not in znodes:
        missing.append(parent_of(missing[-1]))
    for ancestor in reversed(missing[:-1]):
        outcome = transaction.create(ancestor, b"", acl, AUTOMATIC if mode == AUTOMATIC else PERSISTENT)
        if type(outcome) is Code:
            return outcome
    outcome = transaction.create(path, content, acl, mode, ttl_ms=ttl_ms)
    return outcome if type(outcome) is Code else None


def _add(transaction: Transaction, data: bytes, body: int, end: int, number: int, path_length: int) -> Outcome:
    """Apply add: see `AddRequest`. Python's arithmetic and `repr` give the same text on each member."""
    path, addition = decode_path(data, body, path_length), bodies.Add.decode(data[body + path_length : end])
    if refusal := znode_operations.check(transaction.tree, transaction.session, path, ANY_VERSION):
        return refusal
    previous = transaction.tree.znodes[path].data or addition.default.encode()
    kind = float if addition.is_float else int
    if len(previous) > MAX_NUMBER_LENGTH:
        return Code.MARSHALLING_ERROR
    try:
        total = repr(kind(previous) + kind(addition.amount.encode())).encode()
    except ValueError:
        return Code.MARSHALLING_ERROR
    outcome = transaction.set_data(path, total) if len(total) <= MAX_NUMBER_LENGTH else Code.BAD_ARGUMENTS
    return outcome if type(outcome) is Code else previous.decode()


def _settle(transaction: Transaction, data: bytes, body: int, end: int, number: int, path_length: int) -> Outcome:
    settlement = bodies.Settle.decode(data[body + path_length : end])
    return queue_operations.settle(transaction, decode_path(data, body, path_length), settlement)


def _create_delayed(
    transaction: Transaction, data: bytes, body: int, end: int, number: int, path_length: int
) -> Outcome:
    path, content, acl, _, _, delay_ms = decode_create(data, body, end, number, path_length)
    return queue_operations.create_delayed(transaction, path, content, acl, delay_ms)


_OPERATIONS: Final[dict[int, Callable[[Transaction, bytes, int, int, int, int], Outcome]]] = {
    CommandKind.CREATE: _create,
    CommandKind.DELETE: _delete,
    CommandKind.SET_DATA: _set_data,
    CommandKind.CHECK: _check,
    CommandKind.CHECK_CHILDREN: _check_children,
    CommandKind.CHECK_LEASE: _check_lease,
    CommandKind.RAISE_SEQUENCE: _raise_sequence,
    CommandKind.ENSURE_PATH: _ensure_path,
    CommandKind.ADD: _add,
    CommandKind.SETTLE: _settle,
    CommandKind.CREATE_DELAYED: _create_delayed,
}


def _count(data: bytes, offset: int, end: int) -> int:
    """Return the number of a multi's operations in data[offset:end]."""
    count = 0
    while offset < end:
        offset += OPCODE.size
        offset += LENGTH_OF_COMMAND.unpack_from(data, offset + 1)[0]
        count += 1
    return count
