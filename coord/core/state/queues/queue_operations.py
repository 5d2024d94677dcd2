"""Claims of items, and their ends. `coord_protocol.queues` describes the znodes and the requests.

Each function returns an error `Code` or its result. The caller reverts the transaction after an error.

These operations add short znodes at a full quota too, so that a full queue can be emptied. The excess is bounded: an
item has at most two children, and a move replaces an item by its copy.
"""

from typing import Final

from coord.core.state.log.command_bodies import Claim, CreateDelayed, Settle, requested_acl
from coord.core.state.log.commands import SEQUENTIAL
from coord.core.state.outcomes import Claimed, Created
from coord.core.state.sessions.leases import NEVER_MS
from coord.core.state.znodes.acl import CREATE, DELETE, READ, Acl, permits
from coord.core.state.znodes.applications import session_may_write
from coord.core.state.znodes.quotas import OVERHEAD_BYTES_PER_ZNODE
from coord.core.state.znodes.sizes import count_overhead
from coord.core.state.znodes.system import is_system_path
from coord.core.state.znodes.transaction import Transaction
from coord.core.state.znodes.tree import Tree
from coord.core.state.znodes.znode import MAX_INT32, Standing, Znode
from coord_protocol.errors import Code
from coord_protocol.paths import is_valid_path, join, parent_of, split
from coord_protocol.queues import (
    CLAIM_PREFIX,
    DEAD,
    ERROR,
    ITEMS,
    MAX_RETRY_DELAY_MS,
    MAX_TEXT_LENGTH,
    RESERVATION_MS,
    SHORT_TEXT_BYTES,
    Health,
    Settlement,
    is_item_name,
    item_prefix,
    retry_delay_ms,
)

_MAX_SUFFIX_LENGTH: Final = f"/{item_prefix(0)}{0:010}/{CLAIM_PREFIX}{2**63}"
"""The longest path of a claim below its directory. A directory without room for this suffix is refused, because its
claims would have invalid paths."""

_REMOVALS: Final = Settlement.CONSUME, Settlement.TO_DEAD, Settlement.TO_ITEMS
"""The settlements that remove an item from its place."""


def claim(transaction: Transaction, request: Claim) -> Claimed | Code | None:
    """Give the first due item of a directory to the transaction's session. Return None if there is no such item."""
    tree = transaction.tree
    directory = request.path

    if refusal := _directory_refusal(tree, directory) or _consumer_refusal(transaction, directory):
        return refusal
    if not session_may_write(tree.znodes, transaction.session, directory):
        return Code.NO_AUTH
    path = _choose(transaction, request)
    if path is None:
        return None
    item = tree.znodes[path]
    attempt = min(item.attempts + 1, MAX_INT32)
    claim_path = f"{path}/{CLAIM_PREFIX}{transaction.zxid}"
    if not _has_room(transaction, claim_path, item.acl):  # a refusal would also block the items behind this item
        transaction.schedule(path, item.attempts, _due_after(tree, MAX_RETRY_DELAY_MS), item.standing)
        return None
    transaction.add(claim_path, _encode_text(transaction, claim_path, request.holder), item.acl, is_ephemeral=True)
    if item.standing:
        transaction.schedule(claim_path, 0, 0, item.standing)
    # This schedule applies if the holder dies. A settlement replaces it.
    due_ms = _due_after(tree, retry_delay_ms(request.retry_delay_ms, attempt)) if item.attempts else item.due_ms
    transaction.schedule(path, attempt, due_ms, Standing.ABANDONED.value)
    error = tree.znodes.get(f"{path}/{ERROR}")
    if not _may(transaction, READ, item) or (error is not None and not _may(transaction, READ, error)):
        return Claimed(claim_path, attempt, None, "")
    return Claimed(claim_path, attempt, item.data or b"", _read_error_text(error))


def _choose(transaction: Transaction, request: Claim) -> str | None:
    """Return the path of the first due item that this consumer may take, or None."""
    queues = transaction.tree.indexes.queues
    clock_ms = transaction.tree.clock_ms
    items = queues.directories.get(request.path)
    if items is None:
        return None
    due_by_ms: dict[int, int] = {Standing.OPEN: clock_ms}
    if request.health is Health.HEALTHY:
        due_by_ms[Standing.RESERVED] = clock_ms
    elif request.health is Health.SUSPECT or not items.held:
        due_by_ms[Standing.RESERVED] = clock_ms - min(RESERVATION_MS, request.retry_delay_ms)
    if transaction.session.id not in queues.holders_of_abandoned:
        due_by_ms[Standing.ABANDONED] = clock_ms
    return items.first_due(due_by_ms)


def settle(transaction: Transaction, request: Settle) -> Code | None:
    """End a claim of the transaction's session, or else move or delete a free item."""
    tree = transaction.tree
    tree.indexes.note_access(request.path)
    named = tree.znodes.get(request.path)
    if named is None:
        return Code.NO_NODE
    parent, name = split(request.path)
    is_claim = name.startswith(CLAIM_PREFIX)
    path = parent if is_claim else request.path
    directory, item_name = split(path)
    if not is_item_name(item_name) or tree.znodes[path].owner or not (is_claim or request.how in _REMOVALS):
        return Code.BAD_ARGUMENTS
    if is_claim and named.owner != transaction.session.id:
        return Code.NO_AUTH
    if named.czxid == transaction.zxid:  # one multi could otherwise move an item without end
        return Code.BAD_ARGUMENTS
    if refusal := _directory_refusal(tree, directory) or _consumer_refusal(transaction, directory):
        return refusal
    if request.how not in _REMOVALS:
        _reschedule(transaction, path, named, request)
        transaction.remove(request.path)
        _set_error(transaction, path, request.error)
        return None
    if is_claim:
        # Otherwise the index would sort the item among the free items between the two removals.
        item = tree.znodes[path]
        transaction.schedule(path, item.attempts, NEVER_MS, item.standing)
        transaction.remove(request.path)
    return _remove(transaction, path, request)


def _reschedule(transaction: Transaction, path: str, claim: Znode, request: Settle) -> None:
    """Decide when an item that returns to its directory is due, and for which consumers."""
    item = transaction.tree.znodes[path]
    due_ms = _due_after(transaction.tree, request.delay_ms)

    if request.how is Settlement.UNDO:
        due_ms = due_ms if request.delay_ms else min(due_ms, item.due_ms)
        transaction.schedule(path, max(0, item.attempts - 1), due_ms, claim.standing)
    else:
        standing = Standing.RESERVED if request.how is Settlement.RESERVE else Standing.OPEN
        transaction.schedule(path, item.attempts, due_ms, standing.value)


def _remove(transaction: Transaction, path: str, request: Settle) -> Code | None:
    """Delete an item that has no claim, or move it."""
    item = transaction.tree.znodes[path]
    error = transaction.tree.znodes.get(f"{path}/{ERROR}")
    directory, name = split(path)
    if refusal := _remove_if_exists(transaction, f"{path}/{ERROR}") or _remove_if_exists(transaction, path):
        return refusal
    if request.how is Settlement.CONSUME:
        return None
    moved = join(join(parent_of(directory), DEAD if request.how is Settlement.TO_DEAD else ITEMS), name)
    if refusal := _add_moved(transaction, directory, moved, item):
        return refusal
    attempts = item.attempts if request.how is Settlement.TO_DEAD else 0
    transaction.schedule(moved, attempts, transaction.tree.clock_ms, Standing.OPEN.value)
    if error is not None and not request.error:
        transaction.add(
            f"{moved}/{ERROR}", _encode_text(transaction, f"{moved}/{ERROR}", _read_error_text(error)), error.acl
        )
    _set_error(transaction, moved, request.error)
    return None


def create_delayed(transaction: Transaction, request: CreateDelayed) -> Created | Code:
    """Create a sequential item with a delay."""
    item = transaction.create(request.path, request.data, requested_acl(request.acl), SEQUENTIAL)
    if isinstance(item, Code):
        return item
    if not is_item_name(split(item.path)[1]):
        return Code.BAD_ARGUMENTS
    transaction.schedule(item.path, 0, _due_after(transaction.tree, request.delay_ms), Standing.OPEN.value)
    return item


def _due_after(tree: Tree, delay_ms: int) -> int:
    """Return the `due_ms` for a delay that begins now. It adds a millisecond, as the clock is rounded down."""
    return tree.clock_ms + delay_ms + 1 if delay_ms else tree.clock_ms


def _directory_refusal(tree: Tree, directory: str) -> Code | None:
    """Return the error code if the log cannot keep claimed items below this path."""
    if not is_valid_path(directory + _MAX_SUFFIX_LENGTH) or not directory or is_system_path(directory):
        return Code.BAD_ARGUMENTS
    tree.indexes.note_access(directory)
    return (
        Code.BAD_ARGUMENTS if tree.indexes.policies is not None and tree.indexes.policies.is_crdt(directory) else None
    )


def _consumer_refusal(transaction: Transaction, directory: str) -> Code | None:
    znode = transaction.tree.znodes.get(directory)
    if znode is None or (_may(transaction, READ, znode) and _may(transaction, DELETE, znode)):
        return None
    return Code.NO_AUTH


def _may(transaction: Transaction, permission: int, znode: Znode) -> bool:
    return permits(znode.acl, permission, transaction.session.identities)


def _has_room(transaction: Transaction, path: str, acl: Acl) -> bool:
    """Return whether the log may add an inner znode of a queue. It counts a copy of a path and of an ACL that a client
    has chosen. If these are long, the limits apply."""
    overhead = count_overhead(path, acl)
    return overhead <= OVERHEAD_BYTES_PER_ZNODE or not transaction.tree.refuses(
        path, transaction.leases.plain_bytes, overhead_bytes=overhead
    )


def _encode_text(transaction: Transaction, path: str, text: str) -> bytes:
    """Return the data of a claim or an error. It is cut at a limit, where long texts could multiply the memory."""
    data = text.encode()
    if len(data) > SHORT_TEXT_BYTES and transaction.tree.refuses(path, transaction.leases.plain_bytes, 0, len(data)):
        return data[:SHORT_TEXT_BYTES].decode(errors="ignore").encode()
    return data


def _read_error_text(error: Znode | None) -> str:
    """Return the text of an item's error. Any client may have written to that znode."""
    return "" if error is None else (error.data or b"")[: 4 * MAX_TEXT_LENGTH].decode(errors="replace")


def _set_error(transaction: Transaction, path: str, text: str) -> None:
    """Replace the error of an item, unless `text` is empty. An error that cannot be stored is dropped, because the
    claim must end."""
    error = f"{path}/{ERROR}"
    acl = transaction.tree.znodes[path].acl
    if text and not _remove_if_exists(transaction, error) and _has_room(transaction, error, acl):
        transaction.add(error, _encode_text(transaction, error, text), acl)


def _remove_if_exists(transaction: Transaction, path: str) -> Code | None:
    if (znode := transaction.tree.znodes.get(path)) is not None:
        if znode.child_count:
            return Code.NOT_EMPTY
        transaction.remove(path)
    return None


def _add_moved(transaction: Transaction, source: str, path: str, item: Znode) -> Code | None:
    """Add an item at `path` that was removed from the directory `source`."""
    tree = transaction.tree
    target = parent_of(path)

    if refusal := _directory_refusal(tree, target):
        return refusal
    nearest = tree.znodes.get(target) or tree.znodes[parent_of(target)]
    if not session_may_write(tree.znodes, transaction.session, target) or not _may(transaction, CREATE, nearest):
        return Code.NO_AUTH
    if nearest.owner:
        return Code.NO_CHILDREN_FOR_EPHEMERALS
    if path in tree.znodes:
        return Code.NODE_EXISTS
    if target not in tree.znodes:
        if not _has_room(transaction, target, tree.znodes[source].acl):
            return Code.QUOTA_EXCEEDED
        transaction.add(target, b"", tree.znodes[source].acl)
    quotas = tree.indexes.quotas
    enters_quota = quotas is not None and set(quotas.containing(target)) - set(quotas.containing(source))
    size = len(item.data or b""), count_overhead(path, item.acl)
    if enters_quota and tree.refuses(path, transaction.leases.plain_bytes, 1, *size):
        return Code.QUOTA_EXCEEDED
    transaction.add(path, item.data, item.acl)
    return None
