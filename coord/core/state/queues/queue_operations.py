"""Claims of items, and their ends. `coord_protocol.queues` describes the znodes and the requests.

Each function returns an error `Code` or its result. The caller reverts the transaction after an error.

These operations add znodes at a full quota too, so that a full queue can be emptied. The excess is bounded: an item has
at most three short children, and a move replaces an item by its copy.
"""

from typing import Final

from coord.core.state.log.command_bodies import Claim, CreateDelayed, Settle, requested_acl
from coord.core.state.log.commands import SEQUENTIAL, TTL_MODES
from coord.core.state.outcomes import Claimed, Created
from coord.core.state.queues.queue_index import priority_of
from coord.core.state.znodes.acl import CREATE, DELETE, READ, permits
from coord.core.state.znodes.sizes import overhead_of
from coord.core.state.znodes.system import is_system_path
from coord.core.state.znodes.transaction import Transaction
from coord.core.state.znodes.tree import Tree
from coord.core.state.znodes.znode import MAX_INT32, Expiry, Znode
from coord_protocol.errors import Code
from coord_protocol.paths import is_valid_path, join, parent_of, split, with_sequence
from coord_protocol.queues import (
    CLAIM_PREFIX,
    DEAD,
    DELAY,
    ERROR,
    ITEMS,
    MAX_TEXT_LENGTH,
    SHORT_TEXT_BYTES,
    Settlement,
    is_item_name,
    item_prefix,
    retry_delay_ms,
)

_LONGEST_SUFFIX: Final = f"/{item_prefix(0)}{0:010}/{CLAIM_PREFIX}{2**63}"
"""The longest path of a claim below its directory. A directory without room for this suffix is refused, because its
claims would have invalid paths."""

_TARGETS: Final = {Settlement.TO_DEAD: DEAD, Settlement.TO_ITEMS: ITEMS}


def claim(transaction: Transaction, request: Claim) -> Claimed | Code | None:
    """Give the first free item of a directory to the transaction's session. Return None if no item is free."""
    tree, directory = transaction.tree, request.path
    if refusal := _directory_refusal(tree, directory) or _consumer_refusal(transaction, directory):
        return refusal
    path = tree.indexes.queues.first_free(directory, only_new=request.only_new)
    if path is None:
        return None
    item = tree.znodes[path]
    attempt, claim_path = min(item.attempts + 1, MAX_INT32), f"{path}/{CLAIM_PREFIX}{transaction.zxid}"
    transaction.add(claim_path, _data_of(transaction, claim_path, request.holder), item.acl, is_ephemeral=True)
    transaction.set_attempts(path, attempt)
    _delay(transaction, path, retry_delay_ms(request.retry_delay_ms, attempt))
    error = tree.znodes.get(f"{path}/{ERROR}")
    if not _may(transaction, READ, item) or (error is not None and not _may(transaction, READ, error)):
        return Claimed(claim_path, attempt, None, "")
    return Claimed(claim_path, attempt, item.data or b"", _text_of(error))


def settle(transaction: Transaction, request: Settle) -> Code | None:
    """End a claim of the transaction's session."""
    tree, claim_path = transaction.tree, request.path
    tree.indexes.note_access(claim_path)
    if claim_path not in tree.znodes:
        return Code.NO_NODE
    path, name = split(claim_path)
    directory, item_name = split(path)
    if not name.startswith(CLAIM_PREFIX) or not is_item_name(item_name):
        return Code.BAD_ARGUMENTS
    if tree.znodes[claim_path].owner != transaction.session.id:
        return Code.NO_AUTH
    if tree.znodes[claim_path].czxid == transaction.zxid:  # one multi could otherwise move an item without end
        return Code.BAD_ARGUMENTS
    if refusal := _directory_refusal(tree, directory) or _consumer_refusal(transaction, directory):
        return refusal
    item, error = tree.znodes[path], tree.znodes.get(f"{path}/{ERROR}")
    if request.how is Settlement.UNDO:
        transaction.set_attempts(path, max(0, item.attempts - 1))
    transaction.remove(claim_path)
    if refusal := _remove_child(transaction, path, DELAY):
        return refusal
    if request.how in (Settlement.RETRY, Settlement.UNDO):
        _delay(transaction, path, request.delay_ms if request.how is Settlement.RETRY else 0)
        return _set_error(transaction, path, request.error)
    if refusal := _remove_child(transaction, path, ERROR) or _remove_child(transaction, directory, item_name):
        return refusal
    if request.how is Settlement.CONSUME:
        return None
    moved = _add_moved(transaction, path, item, join(parent_of(directory), _TARGETS[request.how]))
    if isinstance(moved, Code):
        return moved
    if error is not None and not request.error:
        transaction.add(f"{moved}/{ERROR}", _data_of(transaction, f"{moved}/{ERROR}", _text_of(error)), error.acl)
    return _set_error(transaction, moved, request.error)


def create_delayed(transaction: Transaction, request: CreateDelayed) -> Created | Code:
    """Create a sequential item with a delay. Both znodes count for the quota, like the znodes of other producers."""
    acl = requested_acl(request.acl)
    item = transaction.create(request.path, request.data, acl, SEQUENTIAL)
    if isinstance(item, Code):
        return item
    delay = transaction.create(f"{item.path}/{DELAY}", b"", acl, TTL_MODES[0], ttl_ms=request.delay_ms)
    return delay if isinstance(delay, Code) else item


def _directory_refusal(tree: Tree, directory: str) -> Code | None:
    """Return the error code if the log cannot keep claimed items below this path."""
    if not is_valid_path(directory + _LONGEST_SUFFIX) or not directory or is_system_path(directory):
        return Code.BAD_ARGUMENTS
    tree.indexes.note_access(directory)
    return (
        Code.BAD_ARGUMENTS if tree.indexes.policies is not None and tree.indexes.policies.is_crdt(directory) else None
    )


def _consumer_refusal(transaction: Transaction, directory: str) -> Code | None:
    znode = transaction.tree.znodes.get(directory)
    return (
        None if znode is None or (_may(transaction, READ, znode) and _may(transaction, DELETE, znode)) else Code.NO_AUTH
    )


def _may(transaction: Transaction, permission: int, znode: Znode) -> bool:
    return permits(znode.acl, permission, transaction.session.identities)


def _data_of(transaction: Transaction, path: str, text: str) -> bytes:
    """Return the data of a claim or an error. It is cut at a limit, where long texts could multiply the memory."""
    data = text.encode()
    if len(data) > SHORT_TEXT_BYTES and transaction.tree.refuses(path, transaction.leases.plain_bytes, 0, len(data)):
        return data[:SHORT_TEXT_BYTES].decode(errors="ignore").encode()
    return data


def _text_of(error: Znode | None) -> str:
    """Return the text of an item's error. Any client may have written to that znode."""
    return "" if error is None else (error.data or b"")[: 4 * MAX_TEXT_LENGTH].decode(errors="replace")


def _delay(transaction: Transaction, path: str, delay_ms: int) -> None:
    if delay_ms and f"{path}/{DELAY}" not in transaction.tree.znodes:
        transaction.add(f"{path}/{DELAY}", b"", transaction.tree.znodes[path].acl, expiry=Expiry(delay_ms))


def _set_error(transaction: Transaction, path: str, text: str) -> Code | None:
    """Replace the error of an item, unless `text` is empty."""
    if text:
        if refusal := _remove_child(transaction, path, ERROR):
            return refusal
        error = f"{path}/{ERROR}"
        transaction.add(error, _data_of(transaction, error, text), transaction.tree.znodes[path].acl)
    return None


def _remove_child(transaction: Transaction, parent: str, name: str) -> Code | None:
    """Remove a znode if it exists. It has children only if a client has created them by hand."""
    path = f"{parent}/{name}"
    if (znode := transaction.tree.znodes.get(path)) is not None:
        if znode.child_count:
            return Code.NOT_EMPTY
        transaction.remove(path)
    return None


def _add_moved(transaction: Transaction, old_path: str, item: Znode, target: str) -> str | Code:
    """Add a removed item to the directory `target`, and return the item's new path."""
    tree, source = transaction.tree, parent_of(old_path)
    if refusal := _directory_refusal(tree, target):
        return refusal
    nearest = tree.znodes.get(target) or tree.znodes[parent_of(target)]
    if not _may(transaction, CREATE, nearest):
        return Code.NO_AUTH
    if nearest.owner:
        return Code.NO_CHILDREN_FOR_EPHEMERALS
    if target not in tree.znodes:
        transaction.add(target, b"", tree.znodes[source].acl)
    path = with_sequence(f"{target}/{item_prefix(priority_of(old_path))}", tree.znodes[target].creates)
    if path is None:
        return Code.BAD_ARGUMENTS
    if path in tree.znodes:
        return Code.NODE_EXISTS
    enters_quota = tree.indexes.quotas is not None and set(tree.indexes.quotas.containing(target)) - set(
        tree.indexes.quotas.containing(source)
    )
    size = len(item.data or b""), overhead_of(path, item.acl)
    if enters_quota and tree.refuses(path, transaction.leases.plain_bytes, 1, *size):
        return Code.QUOTA_EXCEEDED
    transaction.add(path, item.data, item.acl)
    return path
