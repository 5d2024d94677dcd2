"""Claiming and settling queue items. `coord_protocol.queues` describes the znodes and the requests.

Each function returns an error `Code` or its result. The caller reverts the transaction after an error.

These operations add short znodes even if the quota is full, so that a full queue can be drained. The excess is bounded:
an item has at most two children, and a move replaces an item by its copy.
"""

from typing import Final

from coord.core.state.log.command_bodies import Claim, CreateDelayed, SetDue, Settle, requested_acl
from coord.core.state.log.commands import SEQUENTIAL
from coord.core.state.outcomes import Claimed, Created
from coord.core.state.sessions.leases import NEVER_MS
from coord.core.state.znodes.acl import CREATE, DELETE, READ, WRITE, Acl, permits
from coord.core.state.znodes.applications import session_may_write
from coord.core.state.znodes.quotas import OVERHEAD_BYTES_PER_ZNODE
from coord.core.state.znodes.sizes import count_overhead
from coord.core.state.znodes.system import is_system_path
from coord.core.state.znodes.transaction import Transaction
from coord.core.state.znodes.tree import Tree
from coord.core.state.znodes.znode import MAX_INT32, Availability, Znode
from coord_protocol.errors import Code
from coord_protocol.paths import is_valid_path, join, parent_of, split
from coord_protocol.queues import (
    CLAIM_PREFIX,
    DEAD,
    ERROR,
    ITEMS,
    LONGEST_CLAIM_SUFFIX,
    MAX_RETRY_DELAY_MS,
    MAX_TEXT_LENGTH,
    RESERVATION_MS,
    SHORT_TEXT_BYTES,
    Health,
    Settlement,
    is_item_name,
    retry_delay_ms,
)
from coord_protocol.requests import MAX_ZNODE_TTL_MS

_REMOVALS: Final = Settlement.CONSUME, Settlement.TO_DEAD, Settlement.TO_ITEMS
"""The settlements that delete or move an item."""


def claim(transaction: Transaction, request: Claim) -> Claimed | Code | None:
    """Give the first due item of a directory to the transaction's session.

    Return None if no item is due for this consumer. Also return None if the limits leave no room for the claim's znode;
    the item is then postponed by `MAX_RETRY_DELAY_MS`.
    """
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

    if not _has_room(transaction, claim_path, item.acl):
        # Postpone the item. After an error it would stay first in the queue, and block the items behind it.
        postponed_until_ms = _due_after(tree, MAX_RETRY_DELAY_MS)
        transaction.set_queue_fields(path, item.attempts, postponed_until_ms, item.availability)
        return None

    # Create the claim. It saves the item's availability, which the settlement UNDO restores.
    holder_name = _encode_text(transaction, claim_path, request.holder)
    transaction.add(claim_path, holder_name, item.acl, is_ephemeral=True)
    if item.availability != Availability.OPEN:
        transaction.set_queue_fields(claim_path, attempts=0, due_ms=0, availability=item.availability)

    # Mark the item as abandoned in advance, because a holder that dies sends no settlement. A settlement overwrites
    # these values. The first attempt has no backoff.
    due_ms = _due_after(tree, retry_delay_ms(request.retry_delay_ms, attempt)) if item.attempts else item.due_ms
    transaction.set_queue_fields(path, attempt, due_ms, Availability.ABANDONED.value)

    # A consumer that may not read the item or its last error gets the claim, but neither the data nor the error.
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

    # For each availability that this consumer may take: the time by which the item must have become due. An unhealthy
    # consumer gets a reserved item late, so that healthy consumers can take it first (`Health`).
    due_by_ms: dict[int, int] = {Availability.OPEN: clock_ms}
    if request.health is Health.HEALTHY:
        due_by_ms[Availability.RESERVED] = clock_ms
    elif request.health is Health.SUSPECT or not items.held:  # a FAILING consumer also waits until no item is held
        due_by_ms[Availability.RESERVED] = clock_ms - min(RESERVATION_MS, request.retry_delay_ms)

    # An abandoned item may have crashed its holder, so a session takes only one of them at a time.
    if transaction.session.id not in queues.holders_of_abandoned:
        due_by_ms[Availability.ABANDONED] = clock_ms
    return items.first_due(due_by_ms)


def settle(transaction: Transaction, request: Settle) -> Code | None:
    """End a claim that the transaction's session holds, or move or delete a free item.

    `request.path` is the claim's znode in the first case, and the item in the second.
    """
    tree = transaction.tree
    tree.indexes.note_access(request.path)
    claim_or_item = tree.znodes.get(request.path)
    if claim_or_item is None:
        return Code.NO_NODE
    parent, name = split(request.path)
    is_claim = name.startswith(CLAIM_PREFIX)
    item_path = parent if is_claim else request.path
    directory, item_name = split(item_path)
    is_item = is_item_name(item_name) and not tree.znodes[item_path].owner
    removes_item = request.how in _REMOVALS

    if not is_item:
        return Code.BAD_ARGUMENTS
    if not is_claim and not removes_item:  # only a claimed item can return to the queue
        return Code.BAD_ARGUMENTS
    if is_claim and claim_or_item.owner != transaction.session.id:
        return Code.NO_AUTH
    if claim_or_item.czxid == transaction.zxid:  # one multi could otherwise move an item indefinitely
        return Code.BAD_ARGUMENTS
    if refusal := _directory_refusal(tree, directory) or _consumer_refusal(transaction, directory):
        return refusal

    if not removes_item:
        _reschedule(transaction, item_path, claim_or_item, request)
        transaction.remove(request.path)
        _set_error(transaction, item_path, request.error)
        return None

    if is_claim:
        # Otherwise the index would sort the item among the free items between the two removals.
        item = tree.znodes[item_path]
        transaction.set_queue_fields(item_path, item.attempts, NEVER_MS, item.availability)
        transaction.remove(request.path)
    return _remove(transaction, item_path, request)


def _reschedule(transaction: Transaction, path: str, claim: Znode, request: Settle) -> None:
    """Decide when an item that returns to its directory is due, and for which consumers."""
    item = transaction.tree.znodes[path]
    due_ms = _due_after(transaction.tree, request.delay_ms)

    if request.how is Settlement.UNDO:
        # The attempt does not count, and the item gets back the availability that the claim has saved.
        due_ms = due_ms if request.delay_ms else min(due_ms, item.due_ms)
        transaction.set_queue_fields(path, max(0, item.attempts - 1), due_ms, claim.availability)
    else:
        availability = Availability.RESERVED if request.how is Settlement.RESERVE else Availability.OPEN
        transaction.set_queue_fields(path, item.attempts, due_ms, availability.value)


def _remove(transaction: Transaction, path: str, request: Settle) -> Code | None:
    """Delete an item that has no claim. Unless the item is consumed, create it again in the dead letters or in the
    queue."""
    item = transaction.tree.znodes[path]
    error = transaction.tree.znodes.get(f"{path}/{ERROR}")
    directory, name = split(path)
    if refusal := _remove_if_exists(transaction, f"{path}/{ERROR}") or _remove_if_exists(transaction, path):
        return refusal
    if request.how is Settlement.CONSUME:
        return None

    target_name = DEAD if request.how is Settlement.TO_DEAD else ITEMS
    target_directory = join(parent_of(directory), target_name)
    new_path = join(target_directory, name)
    if refusal := _add_moved(transaction, directory, new_path, item):
        return refusal
    attempts = item.attempts if request.how is Settlement.TO_DEAD else 0
    transaction.set_queue_fields(new_path, attempts, transaction.tree.clock_ms, Availability.OPEN.value)

    # The old error moves with the item, unless the request has a new one.
    if error is not None and not request.error:
        error_path = f"{new_path}/{ERROR}"
        error_data = _encode_text(transaction, error_path, _read_error_text(error))
        transaction.add(error_path, error_data, error.acl)
    _set_error(transaction, new_path, request.error)
    return None


def create_delayed(transaction: Transaction, request: CreateDelayed) -> Created | Code:
    """Create a sequential item with a delay."""
    item = transaction.create(request.path, request.data, requested_acl(request.acl), SEQUENTIAL)
    if isinstance(item, Code):
        return item
    if not is_item_name(split(item.path)[1]):
        return Code.BAD_ARGUMENTS
    transaction.set_delay(item.path, _due_after(transaction.tree, request.delay_ms))
    return item


def set_due(transaction: Transaction, request: SetDue) -> Code | None:
    """Delay a free item until a time: see `SetDueRequest`."""
    tree = transaction.tree
    path = request.path
    tree.indexes.note_access(path)
    item = tree.znodes.get(path)
    if item is None:
        return Code.NO_NODE
    if item.czxid != transaction.zxid and not _may(transaction, WRITE, item):
        return Code.NO_AUTH

    directory, name = split(path)
    delay_ms = max(0, request.due_ms - transaction.time_ms)
    if not is_item_name(name) or item.owner or delay_ms > MAX_ZNODE_TTL_MS:
        return Code.BAD_ARGUMENTS
    if refusal := _directory_refusal(tree, directory):
        return refusal
    if path in tree.indexes.queues.directories[directory].held:
        return Code.NOT_EMPTY

    # An item that is due, and stays due, keeps its place in the queue.
    due_ms = _due_after(tree, delay_ms) if delay_ms else min(item.due_ms, tree.clock_ms)
    transaction.set_delay(path, due_ms)
    return None


def _due_after(tree: Tree, delay_ms: int) -> int:
    """Return the `due_ms` for a delay that begins now. It adds a millisecond, as the clock is rounded down."""
    return tree.clock_ms + delay_ms + 1 if delay_ms else tree.clock_ms


def _directory_refusal(tree: Tree, directory: str) -> Code | None:
    """Return the error code if this path cannot be a directory of items. Report a valid path to `note_access`."""
    if not is_valid_path(directory + LONGEST_CLAIM_SUFFIX) or not directory or is_system_path(directory):
        return Code.BAD_ARGUMENTS
    tree.indexes.note_access(directory)
    if tree.indexes.policies is not None and tree.indexes.policies.is_crdt(directory):
        return Code.BAD_ARGUMENTS
    return None


def _consumer_refusal(transaction: Transaction, directory: str) -> Code | None:
    """Return NO_AUTH if the directory exists, and the session lacks READ or DELETE permission on it."""
    znode = transaction.tree.znodes.get(directory)
    if znode is None or (_may(transaction, READ, znode) and _may(transaction, DELETE, znode)):
        return None
    return Code.NO_AUTH


def _may(transaction: Transaction, permission: int, znode: Znode) -> bool:
    return permits(znode.acl, permission, transaction.session.identities)


def _has_room(transaction: Transaction, path: str, acl: Acl) -> bool:
    """Return whether the server may create a claim, an error or a directory at `path`.

    Such a znode is normally exempt from the limits. But it copies a path and an ACL that a client has chosen, so the
    limits do apply if these are long.
    """
    overhead = count_overhead(path, acl)
    if overhead <= OVERHEAD_BYTES_PER_ZNODE:
        return True
    return not transaction.tree.refuses(path, transaction.leases.fixed_time_bytes, overhead_bytes=overhead)


def _encode_text(transaction: Transaction, path: str, text: str) -> bytes:
    """Return the data of a claim or an error, truncated to `SHORT_TEXT_BYTES` if the limits leave no room for more."""
    data = text.encode()
    if len(data) <= SHORT_TEXT_BYTES:
        return data
    if transaction.tree.refuses(path, transaction.leases.fixed_time_bytes, data_bytes=len(data)):
        return data[:SHORT_TEXT_BYTES].decode(errors="ignore").encode()
    return data


def _read_error_text(error: Znode | None) -> str:
    """Return the text of an item's error. Any client may have written to that znode."""
    return "" if error is None else (error.data or b"")[: 4 * MAX_TEXT_LENGTH].decode(errors="replace")


def _set_error(transaction: Transaction, path: str, text: str) -> None:
    """Replace the error of an item, unless `text` is empty. An error that cannot be stored is dropped, because the
    claim must end."""
    error_path = f"{path}/{ERROR}"
    acl = transaction.tree.znodes[path].acl
    if not text:
        return
    refusal = _remove_if_exists(transaction, error_path)
    if refusal is None and _has_room(transaction, error_path, acl):
        transaction.add(error_path, _encode_text(transaction, error_path, text), acl)


def _remove_if_exists(transaction: Transaction, path: str) -> Code | None:
    """Remove a znode if it exists. Return NOT_EMPTY instead if it has children."""
    if (znode := transaction.tree.znodes.get(path)) is not None:
        if znode.child_count:
            return Code.NOT_EMPTY
        transaction.remove(path)
    return None


def _add_moved(transaction: Transaction, source: str, path: str, item: Znode) -> Code | None:
    """Add an item at `path` that was removed from the directory `source`. Create the target directory if necessary."""
    tree = transaction.tree
    target = parent_of(path)

    if refusal := _directory_refusal(tree, target):
        return refusal
    nearest_ancestor = tree.znodes.get(target) or tree.znodes[parent_of(target)]
    if not session_may_write(tree.znodes, transaction.session, target) or not _may(
        transaction, CREATE, nearest_ancestor
    ):
        return Code.NO_AUTH
    if nearest_ancestor.owner:
        return Code.NO_CHILDREN_FOR_EPHEMERALS
    if path in tree.znodes:
        return Code.NODE_EXISTS

    if target not in tree.znodes:
        if not _has_room(transaction, target, tree.znodes[source].acl):
            return Code.QUOTA_EXCEEDED
        transaction.add(target, b"", tree.znodes[source].acl)

    # The limits apply only if the item enters a quota that did not count it before.
    quotas = tree.indexes.quotas
    enters_quota = quotas is not None and set(quotas.containing(target)) - set(quotas.containing(source))
    data_bytes = len(item.data or b"")
    overhead_bytes = count_overhead(path, item.acl)
    if enters_quota and tree.refuses(path, transaction.leases.fixed_time_bytes, 1, data_bytes, overhead_bytes):
        return Code.QUOTA_EXCEEDED

    transaction.add(path, item.data, item.acl)
    return None
