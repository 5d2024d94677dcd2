"""A queue whose consumers lock an item while they process it, so that no item is lost if a consumer dies.

    queue = LockingQueue(client, "/jobs")
    await queue.put(b"resize 7.jpg", priority=50)     # 0 is taken first, 999 last

    async with queue.take() as item:                  # waits for an item that no consumer holds
        print(item.value)                             # deleted when the body ends; returned to the queue if it raises

The layout and the rules are the same as in kazoo's `LockingQueue`, so kazoo's clients can use the same queue. Items are
znodes `entries/entry-<priority>-<number>`. The consumer of an item has an ephemeral znode of the same name in `taken`.
Items with lower priority numbers are taken first, and items of one priority in the order of their creation. An item
that is returned keeps its place. Curator's queues have other layouts. Each take lists the whole queue, so keep the
queue below a few thousand items.

Delivery is at least once: an item stays in the queue until a consumer's body has ended without an error. No two
consumers hold an item at the same time. The body is cancelled, and `LockLost` is raised after it, before our session
can have expired, or when another client deletes our znode in `taken`. Writes to znodes happen exactly once if they are
in the same transaction as the deletion of the item: `await item.consume(Set(…), …)`.

Fences: each consumer of an item uses the same name in `taken`. So our consumers also create a znode with a unique name,
`taken/<item>.<unique>`, which `item.fence()` checks. kazoo ignores that znode.

Session expiry: the items that the client held are free again.
Lost replies: a put happens once, because it writes a receipt (`coord_client._operations.receipts`). A take is
recognized by unique data in its znode. The deletion of an item is repeated until the server replies. If the session
expires, or no server is reached, before the outcome is known, the operation may or may not have happened
(`SessionExpired`, `ConnectionLost`, `LockLost`). Fairness: consumers that find no free item wait in a queue (a lock at
`waiting`), and only the first consumer is notified. A consumer that arrives just when an item becomes free may get the
item before the waiting consumers. kazoo's consumers do not use this queue.
"""

from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from functools import partial

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Check, Create, Delete, Op, fencing
from coord_client._runtime.blocks import ended_block, guarded
from coord_client._runtime.misuse import scope_function
from coord_client._runtime.retry import retry_forever, until_answered
from coord_client._runtime.timeouts import within
from coord_client._runtime.validity import ValidityScope, least_margin
from coord_client._session.watches import Change
from coord_client.recipes._common.contenders import ContenderNode
from coord_client.recipes._common.overflow import require_numbers_left
from coord_client.recipes._common.queueing import LOCK_RULES, ContenderQueue
from coord_client.recipes._common.recovery import children_and_watch
from coord_client.recipes.holding import Claim
from coord_client.recipes.queue import DEFAULT_PRIORITY, entry_prefix, in_order
from coord_protocol.errors import (
    ApiError,
    ClientClosed,
    ConnectionLost,
    LocalProtocolError,
    LockLost,
    LockTimeout,
    NodeExists,
    NoNode,
    RequestTimeout,
    SessionExpired,
)
from coord_protocol.paths import join, split


class Item:
    """An item that this client holds."""

    def __init__(
        self, client: BaseClient, path: str, value: bytes, node: ContenderNode, validity: ValidityScope
    ) -> None:
        self.path = path
        """Path of the item's znode."""
        _, self.name = split(path)
        """Znode name `entry-<priority>-<number>`; the name stays the same if the item is returned and taken again."""
        self.value = value
        """Data of the item."""
        self.token = node.token
        """Fencing token: the zxid at which we took the item. It is higher than every earlier holder's token."""
        self.is_over = False
        """Whether the item was consumed or returned."""
        self._client = client
        self._node = node
        self._validity = validity
        self._is_definite = True
        """False while the item may have been consumed by a transaction whose reply was lost."""

    def check(self) -> None:
        """Raise `LockLost` if work on the item must stop. Use it in code that cancellation does not reach."""
        if self._validity.ended is not None:
            raise self._loss_error(self._validity.ended)

    def fence(self) -> Check:
        """Return a check that fails if we no longer hold the item; see `Held.fence`."""
        assert self._node.fence_path is not None, "a taken item has a fence"
        return Check(self._node.fence_path)

    async def consume(self, *operations: Op, fence: Check | None = None) -> None:
        """Delete the item now, in one transaction with `operations`. Leave the body after this.

        If one of `operations` fails, raises its error, with `op_index` counted within `operations`; we still hold the
        item then. Raises `LockLost` if we no longer held the item. `fence`: the fence of another grant.
        """
        if self.is_over:
            raise LocalProtocolError(f"{self.path} was already consumed or given back")
        if self._validity.lost is not None:
            raise self._loss_error(self._validity.lost)
        transaction: list[Op] = [Delete(self.path), Delete(self._node.path), *operations, *fencing(fence)]
        transaction.append(Delete(self.fence().path))  # last, because `operations` may check it
        while not self.is_over:
            # Send this only in the session that took the item. In a later session, the znode in `taken` may be another
            # client's.
            if not self._node.session_id or self._client.session_id != self._node.session_id:
                raise self._loss_error("the session has expired")
            was_definite, self._is_definite = self._is_definite, False
            try:
                await self._client.multi(transaction)
                self.is_over = True
            except (ConnectionLost, RequestTimeout) as error:
                self._is_definite = was_definite and error.definite
                if error.definite:
                    raise ConnectionLost(str(error), definite=was_definite) from None
            except SessionExpired as error:
                self._is_definite = was_definite and error.definite
                raise self._loss_error(str(error)) from error
            except (ClientClosed, LockLost) as error:
                self._is_definite = error.definite = was_definite and error.definite
                raise
            except ApiError as error:
                self._is_definite = was_definite and error.definite
                if isinstance(error, NoNode) and error.op_index == 0 and not was_definite:
                    self.is_over = True  # an earlier attempt succeeded: only the holder may consume the item
                elif isinstance(error, NoNode) and error.op_index in (0, 1, len(transaction) - 1):
                    reason = "another client deleted the item or our znode in `taken`"
                    self._validity.end(reason)  # `_on_node_changed` has ignored a deletion during the transaction
                    raise self._loss_error(reason) from error
                else:
                    if error.op_index is not None:
                        error.op_index -= 2
                    raise
        self._node.forget()

    def give_back(self) -> None:
        """Return the item to the queue: the body is cancelled, and then the item is free. See `Held.release`."""
        self._client.session.require_own_loop()
        self.is_over = True
        self._validity.give_up()

    def _on_node_changed(self, what: str) -> None:
        """Report the loss of the item because our znode in `taken` has changed, unless `consume` may be the cause."""
        if self._is_definite:
            self._validity.end(what)

    def _loss_error(self, why: str) -> LockLost:
        """Create the error for the loss of the item."""
        outcome = "" if self._is_definite else "; it may have been consumed by us"
        error = LockLost(f"{self.path}: {why}{outcome}")
        error.definite = self._is_definite
        return error


def _free_among(entries: list[str], taken: list[str]) -> dict[str, list[str]]:
    """Return the free items in order, each with the fences that its former consumers have left in `taken`."""
    free: dict[str, list[str]] = {name: [] for name in in_order(list(set(entries).difference(taken)))}
    for name in taken:
        if (item := name.rpartition(".")[0]) in free:
            free[item].append(name)
    return free


class _Search:
    """Intermediate results of a consumer that searches for an item."""

    def __init__(self) -> None:
        self.node: ContenderNode | None = None
        self.item: Item | None = None
        self.validity: ValidityScope | None = None


class LockingQueue:
    """A queue with at-least-once delivery; see the module docstring. One object can serve several takes at once.

    `client` is an open client, and `path` is the queue's znode.
    """

    def __init__(self, client: BaseClient, path: str) -> None:
        self.path = path
        self._client = client
        self._entries = join(path, "entries")
        self._taken = join(path, "taken")
        self._consumers = ContenderQueue(client, join(path, "waiting"), LOCK_RULES["kazoo"])

    # Producers.

    async def put(self, value: bytes, priority: int = DEFAULT_PRIORITY, *, fence: Check | None = None) -> None:
        """Add an item with the data `value`. Returns when it is committed. Creates missing parents.

        `priority`: 0 is taken first, 999 last. Raises `BadArguments` for another number. `fence`: see `Held.fence`.
        """
        await self.put_all([value], priority, fence=fence)

    async def put_all(
        self, values: Iterable[bytes], priority: int = DEFAULT_PRIORITY, *, fence: Check | None = None
    ) -> None:
        """Add an item for each of `values`, in one transaction of at most 1 MB: either all are added or none.

        `priority`: 0 is taken first, 999 last. Raises `BadArguments` for another number. `fence`: see `Held.fence`.
        """
        prefix = join(self._entries, entry_prefix(priority))
        creates = [Create(prefix, value, sequence=True) for value in values]
        while creates:
            await require_numbers_left(self._client, self._entries)
            try:
                await self._client.receipts.commit(*creates, *fencing(fence), home=self.path)
                return
            except NoNode:
                await self._make_paths()

    async def size(self) -> int:
        """Number of items, including those that consumers hold."""
        try:
            return len(in_order(await self._client.get_children(self._entries)))
        except NoNode:
            return 0

    async def _make_paths(self) -> None:
        await until_answered(lambda: self._client.ensure_path(self._taken))
        await until_answered(lambda: self._client.ensure_path(self._entries))

    # Consumers.

    @scope_function
    async def take(self, *, timeout: float | None = None) -> AsyncIterator[Item]:
        """`async with queue.take() as item: …`: take the first free item.

        Raises `LockTimeout` if no item was free for `timeout` seconds; we hold nothing then. With a `timeout` of 0, the
        call waits for no item, and at most 1 s for the server; it may raise `ConnectionLost`. On exit, raises
        `LockLost` if we no longer hold the item.
        """
        search = _Search()
        lost = None
        try:
            item = await self._find(search, timeout)
            validity, node = search.validity, search.node
            assert validity is not None, "a taken item has a validity scope"
            assert node is not None, "a taken item has a znode in `taken`"
            try:
                with self._client.session.lifetime.guarding(validity, node.session_id):
                    node.add_callback(item._on_node_changed)
                    with guarded(validity):
                        yield item
                if not item.is_over:
                    lost = validity.lost
            finally:
                validity.give_up()
            if lost is None and not item.is_over:
                await item.consume()
        finally:
            if search.node is not None:
                await search.node.leave()
        if lost is not None:
            raise item._loss_error(lost)

    async def _find(self, search: _Search, timeout: float | None) -> Item:
        with within(timeout) as limit:
            if timeout == 0:
                await self._take_one_of(await self._free_items(), search)
            while search.item is None and timeout != 0:
                try:
                    await retry_forever(partial(self._search, search))
                except LockLost:  # our place in the queue of consumers was lost, or a lock of the caller
                    if ended_block() is not None:
                        raise
        if search.item is None:
            node, search.node = search.node, None
            if node is not None:
                with anyio.CancelScope(deadline=limit.deadline):  # the timeout also applies to the clean-up
                    await node.leave()
            raise LockTimeout(f"{self.path}: no item in {timeout:g} s")
        return search.item

    async def _search(self, search: _Search) -> None:
        """Take a free item, or else wait for one."""
        if search.node is not None:  # an interrupted attempt may have locked an item
            await search.node.try_leave()
        await self._take_one_of(await self._free_items(), search)
        if search.item is None:
            await self._wait_in_queue(search)

    async def _wait_in_queue(self, search: _Search) -> None:
        """Wait in the queue of consumers until we have an item. Only the first consumer watches for items."""
        place = self._consumers.new_contender(self._client.name)
        claim = Claim(self._client, self._consumers.path, place)
        try:
            await self._consumers.wait_for_turn(place)
            claim.begin()
            with guarded(claim.validity):  # if the session is lost, the loss of our place cancels the wait
                while search.item is None:
                    await self._take_or_wait(search)
            if search.item is not None:
                claim.give_up()  # our place is deleted in the background, so that the body need not wait for it
        finally:
            await claim.leave()

    async def _take_or_wait(self, search: _Search) -> None:
        """Try to take a free item. If there is no free item, wait until there may be one."""
        woken = anyio.Event()
        names, changes = await self._free_and_watch(woken)
        try:
            if names:
                await self._take_one_of(names, search)
            else:
                await woken.wait()
        finally:
            for change in changes:
                change.cancel()

    async def _free_items(self) -> dict[str, list[str]]:
        entries: list[str] = []
        taken: list[str] = []
        with suppress(NoNode):
            entries = await self._client.get_children(self._entries)
            taken = await self._client.get_children(self._taken)
        return _free_among(entries, taken)

    async def _free_and_watch(self, woken: anyio.Event) -> tuple[dict[str, list[str]], list[Change]]:
        """List the free items, and watch for changes: `woken` is set when there may be new free items."""
        changes: list[Change] = []
        try:
            entries, put = await children_and_watch(self._client, self._entries)
            changes.append(put)
            taken, freed = await children_and_watch(self._client, self._taken)
            changes.append(freed)
        except BaseException:
            for change in changes:
                change.cancel()
            raise
        for change in changes:
            change.add_callback(lambda _: woken.set())
        return _free_among(entries, taken), changes

    async def _take_one_of(self, names: dict[str, list[str]], search: _Search) -> None:
        for name, stale_fences in names.items():
            for stale in stale_fences:
                with suppress(NoNode):
                    await self._client.delete(join(self._taken, stale))
            # Unique data for each attempt, so that we recognize our znode if the reply to its create is lost.
            unique = self._client.session.unique_name()
            entry = join(self._entries, name)
            fence_path = join(self._taken, f"{name}.{unique}")
            search.node = ContenderNode(
                self._client, self._taken, name, unique, sequence=False, needed=entry, fence_path=fence_path
            )
            try:
                await search.node.ensure_created()
                value, _ = await self._client.get(entry)
            except (NodeExists, NoNode):  # another consumer took the item in the meantime, and may have consumed it
                await search.node.leave()
                search.node = None
            else:
                margin = least_margin(self._client.session.timeout)
                search.validity = ValidityScope(entry, self._client.session_deadline, margin=margin)
                search.item = Item(self._client, entry, value, search.node, search.validity)
                return
