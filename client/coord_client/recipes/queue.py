"""A queue that delivers each item to one consumer, at most once.

    queue = Queue(client, "/mails")
    await queue.put(b"to: alice", priority=50)      # 0 is taken first, 999 last

    mail = await queue.get(timeout=10)              # raises WaitTimeout if there was no item for 10 s

An item is deleted from the queue before its consumer receives it. If the consumer then dies, the item is lost. Use
`LockingQueue` if this is not acceptable.

Items are znodes `entry-<priority>-<number>` below the path, as in kazoo's `Queue`, so kazoo's clients can use the same
queue. Curator's queues wrap items in their own format. Items with lower priority numbers are taken first, and items of
one priority in the order of their creation. On ZooKeeper, each `get` lists the whole queue, so keep the queue below a
few thousand items there.

The path is not a container. If it were deleted and created again, the numbers would start again, and a slow consumer
could delete a new item in place of the item that it has read.

Lost replies: a put or get happens once, because its transaction also writes a receipt
(`coord_client._operations.receipts`). If the session expires, or no server is reached, before the outcome is known, the
error (`SessionExpired`, `ConnectionLost`) has `definite` False: the operation may have happened. The item may then be
in the queue (put) or be lost (get). An item may also be lost if `get` is cancelled from outside while it takes the
item, or raises `OperationTimeout`. If `get` raises `WaitTimeout`, it has taken no item.
Session expiry: has no other effect, because the items are persistent znodes. Waiting consumers continue in the next
session.
Fairness: consumers that find no item take turns, and a put notifies only the first consumer
(`coord_client.recipes._common.turns`). On ZooKeeper, a put notifies all waiting consumers.
"""

import re
from functools import partial
from typing import Final

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Check, Create, Delete, fencing
from coord_client._runtime.retry import retry_forever, until_answered
from coord_client._runtime.timeouts import REPLY_TIMEOUT, seconds_of
from coord_client.recipes._common.overflow import require_numbers_left
from coord_client.recipes._common.ranges import Range, read_range, read_range_and_watch
from coord_client.recipes._common.turns import Turn
from coord_protocol.arguments import require_type
from coord_protocol.errors import BadArguments, NoNode, OperationTimeout, WaitTimeout
from coord_protocol.extensions import ChildOrder
from coord_protocol.paths import OVERFLOW_SEQUENCE, SEQUENCE_DIGITS, join, parent_of, validate_path

DEFAULT_PRIORITY: Final = 100  # as in kazoo
LAST_PRIORITY: Final = 999  # three digits, so that names sort in numeric order
LAST_LOOK: Final = 0.2  # seconds before its timeout at which a consumer looks for an item, also out of turn
_is_entry: Final = re.compile(r"entry-\d{3}-.+").fullmatch
_sorts_by_name: Final = re.compile(r"entry-\d{3}-\d+").fullmatch  # a negative number does not


def entry_prefix(priority: int) -> str:
    """Return the name of an entry without its number. Raises `BadArguments` if the priority is out of range.

    >>> entry_prefix(7)
    'entry-007-'
    """
    require_type("priority", priority, int)
    if not 0 <= priority <= LAST_PRIORITY:
        raise BadArguments(detail=f"the priority must be a number from 0 to {LAST_PRIORITY}, not {priority}")
    return f"entry-{priority:03d}-"


def in_order(names: list[str]) -> list[str]:
    """Return the entries among `names`, sorted in the order in which they are taken.

    >>> in_order(["entry-100-0000000002", "notes", "entry-050-0000000003", "entry-100-0000000001"])
    ['entry-050-0000000003', 'entry-100-0000000001', 'entry-100-0000000002']
    """
    return sorted(filter(_is_entry, names), key=_sort_key)


def _sort_key(name: str) -> str:
    """Return a key that puts ZooKeeper's negative numbers after its last number, and before coord's next number."""
    prefix, _, digits = name.partition("--")
    return f"{prefix}-{OVERFLOW_SEQUENCE}-{2**32 - int(digits[:SEQUENCE_DIGITS])}" if digits.isdecimal() else name


def first_entry(path: str, unless_in: str = "") -> Range:
    """Return the range with the entry below `path` that is taken first. `unless_in`: see `ChildrenRangeRequest`."""
    return Range(path, ChildOrder.NAME, 1, containing=("entry-",), unless_in=unless_in, is_expected=_sorts_by_name)


async def count_entries(client: BaseClient, path: str) -> int:
    """Return the number of children of `path`, without listing them."""
    try:
        return (await client.get(path)).stat.num_children  # not `exists`, for which ZooKeeper checks no ACL
    except NoNode:
        return 0


class Queue:
    """A queue with priorities and at-most-once delivery; see the module docstring.

    `client` is an open client, and `path` is the queue's znode.
    """

    def __init__(self, client: BaseClient, path: str) -> None:
        validate_path(path)
        self.path = path
        self._client = client
        self._receipts_home = parent_of(path)  # kazoo's consumers would take a receipt below `path` for an item

    async def put(self, value: bytes, priority: int = DEFAULT_PRIORITY, *, fence: Check | None = None) -> None:
        """Add an item with the data `value`. Returns when it is committed. Creates missing parents.

        `priority`: 0 is taken first, 999 last. Raises `BadArguments` for another number. `fence`: see `Held.fence`.
        """
        entry = Create(join(self.path, entry_prefix(priority)), value, sequence=True)
        await require_numbers_left(self._client, self.path)
        while True:
            try:
                await self._client.receipts.commit(entry, *fencing(fence), home=self._receipts_home)
                return
            except NoNode:
                await until_answered(lambda: self._client.ensure_path(self.path))

    async def get(self, timeout: float | None = None, *, fence: Check | None = None) -> bytes:
        """Take the first item, or wait for one. Raises `WaitTimeout` after `timeout` seconds, which may be 0.

        If the item's deletion was sent by then, the call waits one more second for the reply. Without a reply it raises
        `OperationTimeout`, and the item may be lost. `fence`: see `Held.fence`.
        """
        deadline = anyio.current_time() + seconds_of(timeout)
        names: list[str] = []
        has_tried = False
        async with Turn(self._client, self.path) as turn:
            while True:
                with anyio.CancelScope(deadline=deadline) as search:
                    wait = partial(self._wait_for_entries, turn, deadline - LAST_LOOK, has_tried=has_tried)
                    names = names or await retry_forever(self._first_entries if timeout == 0 else wait)
                    if not names:
                        break
                    path, has_tried = join(self.path, names.pop(0)), True
                    try:
                        value, _ = await retry_forever(partial(self._client.get, path))
                    except NoNode:
                        continue
                if search.cancelled_caught:
                    break
                if await self._delete(turn, path, deadline + REPLY_TIMEOUT, fence):
                    return value
        raise WaitTimeout(f"{self.path}: no item in {timeout:g} s")

    async def size(self) -> int:
        """Number of items in the queue. It is the number of children of the queue's znode, whatever their names."""
        return await count_entries(self._client, self.path)

    async def _first_entries(self) -> list[str]:
        return in_order(await read_range(self._client, first_entry(self.path)))

    async def _wait_for_entries(self, turn: Turn, patient_until: float, *, has_tried: bool) -> list[str]:
        """Wait for this call's turn, but not beyond `patient_until`, and then for an entry."""
        with anyio.CancelScope(deadline=patient_until):
            while turn.is_available and not turn.is_first:
                if not has_tried and (entries := await self._first_entries()):
                    return entries
                await turn.wait()
                has_tried = False
        while True:
            names, change = await read_range_and_watch(self._client, first_entry(self.path))
            try:
                if entries := in_order(names):
                    return entries
                await change.wait()
            finally:
                change.cancel()

    async def _delete(self, turn: Turn, path: str, deadline: float, fence: Check | None) -> bool:
        """Delete an item. Return False if another consumer took it first."""
        with anyio.CancelScope(deadline=deadline):
            try:
                await turn.commit(Delete(path), *fencing(fence), home=self._receipts_home)
            except NoNode:
                return False
            return True
        raise OperationTimeout(f"{path}: no reply to the deletion of this item within the timeout; it may be lost")
