"""A queue whose consumers lock an item while they process it, so that no item is lost if a consumer dies.

    queue = LockingQueue(client, "/jobs")
    await queue.put(b"resize 7.jpg", priority=50)     # 0 is taken first, 999 last

    async with queue.take() as item:                  # waits for an item that no consumer holds
        print(item.value)                             # deleted when the body ends; returned to the queue if it raises

The layout and the rules are the same as in kazoo's `LockingQueue`, so kazoo's clients can use the same queue. Items are
znodes `entries/entry-<priority>-<number>`. The consumer of an item has an ephemeral znode of the same name in `taken`.
Items with lower priority numbers are taken first, and items of one priority in the order of their creation. An item
that is returned keeps its place. Curator's queues have other layouts. On ZooKeeper, each take lists the whole queue, so
keep the queue below a few thousand items there.

Attempts: a consumer counts an attempt when it locks an item, so an item that kills its consumers is counted too. A take
that ends before its body takes the attempt back. The count is the data of the persistent znode `attempts/<item>`, which
is deleted with the item. The item's own counters would not do, because a restore raises them. If the body fails or is
cancelled, the consumer keeps the item for a growing delay, and other items are taken meanwhile. After the last attempt,
the item moves to the queue at `dead`. kazoo's consumers neither count their attempts nor delete a count.

Delivery is at least once: an item stays in the queue until a consumer's body has ended without an error, or until its
last attempt. No two consumers hold an item at the same time. The body is cancelled, and `LockLost` is raised after it,
before our session can have expired, or when another client deletes our znode in `taken`. Writes to znodes happen
exactly once if they are in the same transaction as the deletion of the item: `await item.consume(Set(…), …)`.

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

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager
from functools import partial
from math import inf
from typing import Final, NamedTuple, NoReturn

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Check, Create, Delete, Op, Set, fencing
from coord_client._runtime.blocks import ended_block, guarded
from coord_client._runtime.logs import log
from coord_client._runtime.misuse import scope_function
from coord_client._runtime.retry import TEMPORARY, retry_forever, until_answered
from coord_client._runtime.supervision import (
    is_own_cancellation,
    pause_if_interrupted,
    require_async,
    run_in_block,
    takes_work,
)
from coord_client._runtime.timeouts import REPLY_TIMEOUT, within
from coord_client._runtime.validity import ValidityScope, least_margin
from coord_client.recipes._common.background import in_background
from coord_client.recipes._common.contenders import ContenderNode
from coord_client.recipes._common.overflow import require_numbers_left
from coord_client.recipes._common.queueing import LOCK_RULES, ContenderQueue
from coord_client.recipes._common.ranges import Range, read_range, read_range_and_watch
from coord_client.recipes._common.recovery import clean_up
from coord_client.recipes.holding import Claim
from coord_client.recipes.queue import DEFAULT_PRIORITY, count_entries, entry_prefix, first_entry, in_order
from coord_protocol.arguments import require_seconds, require_type
from coord_protocol.errors import (
    ApiError,
    BadVersion,
    ClientClosed,
    ConnectionLost,
    CoordError,
    LocalProtocolError,
    LockLost,
    NodeExists,
    NoNode,
    RequestTimeout,
    SessionExpired,
    WaitTimeout,
)
from coord_protocol.extensions import ChildOrder
from coord_protocol.paths import join, parent_of, split
from coord_protocol.records import CREATOR_ALL_ACL

DEFAULT_MAX_ATTEMPTS: Final = 10
"""With the default delays, these attempts last about four minutes. So a short outage of a database loses no item."""

LONGEST_DELAY: Final = 60.0  # seconds


class Item:
    """An item that this client holds."""

    def __init__(
        self, client: BaseClient, path: str, value: bytes, attempt: int, node: ContenderNode, validity: ValidityScope
    ) -> None:
        self.path = path
        """Path of the item's znode."""
        _, self.name = split(path)
        """Znode name `entry-<priority>-<number>`; the name stays the same if the item is returned and taken again."""
        self.value = value
        """Data of the item."""
        self.attempt = attempt
        """Number of times that the item was taken, including this time."""
        self.token = node.token
        """Fencing token: the zxid at which we took the item. It is higher than every earlier holder's token."""
        self._client = client
        self._node = node
        self._validity = validity
        self._is_consumed = False
        self._is_given_back = False
        self._is_definite = True
        """False while the item may have been consumed by a transaction whose reply was lost."""

    @property
    def is_over(self) -> bool:
        """Whether the item was consumed or given back."""
        return self._is_consumed or self._is_given_back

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
        # The fence comes last, because `operations` may check it.
        transaction += [Delete(_count_of(self.path)), Delete(self.fence().path)]
        while not self._is_consumed:
            # Send this only in the session that took the item. In a later session, the znode in `taken` may be another
            # client's.
            if not self._node.session_id or self._client.session_id != self._node.session_id:
                raise self._loss_error("the session has expired")
            was_definite, self._is_definite = self._is_definite, False
            try:
                await self._client.multi(transaction)
                self._is_consumed = True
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
                    self._is_consumed = True  # an earlier attempt succeeded: only the holder may consume the item
                elif isinstance(error, NoNode) and error.op_index in (0, 1, len(transaction) - 2, len(transaction) - 1):
                    reason = "another client deleted the item or our znode in `taken`"
                    self._validity.end(reason)  # `_on_node_changed` has ignored a deletion during the transaction
                    raise self._loss_error(reason) from error
                else:
                    if error.op_index is not None:
                        error.op_index -= 2
                    raise
        self._node.forget()

    def give_back(self) -> None:
        """Return the item to the queue: the body is cancelled, and then the item is free. See `Held.release`.

        The take counts as an attempt. From the second attempt on, the item is free only after the delay that follows
        a failure. After the end of the body, the call does nothing.
        """
        self._client.session.require_own_loop()
        if not self._validity.is_given_up:
            self._is_given_back = True
            self._validity.give_up()

    @property
    def _is_returning(self) -> bool:
        """Whether the end of the body returns the item to the queue, and we still hold it."""
        return not self._is_consumed and self._validity.lost is None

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


def _count_of(entry: str) -> str:
    """Return the path of the znode with an item's number of attempts."""
    entries, name = split(entry)
    return join(parent_of(entries), f"attempts/{name}")


class _ItemLock(NamedTuple):
    """Our znodes in `taken` for one item. They may not exist yet."""

    node: ContenderNode
    undo_attempt: tuple[Check, Set | Delete]
    """Transaction that restores the item's number of attempts, if we hold the item."""


class _Search:
    """Intermediate results of a consumer that searches for an item."""

    def __init__(self, timeout: float | None) -> None:
        self.limit = within(timeout)
        self.lock: _ItemLock | None = None
        """The lock that this search has requested last; None after `_abandon` or `_give_up` has taken it over."""
        self.item: Item | None = None
        self._deadline = self.limit.deadline

    @contextmanager
    def finishing(self) -> Iterator[None]:
        """Let `extend` postpone the timeout until the end of the block."""
        try:
            yield
        finally:
            self.limit.deadline = self._deadline

    def extend(self) -> None:
        """Allow time for the next replies. Otherwise a short timeout would never yield an item."""
        self.limit.deadline = max(self._deadline, min(self._deadline, anyio.current_time()) + REPLY_TIMEOUT)


class LockingQueue:
    """A queue with at-least-once delivery; see the module docstring. One object can serve several takes at once.

    `client` is an open client, and `path` is the queue's znode. Two arguments apply to this object's takes:

    - `max_attempts`: number of attempts after which an item moves to `dead_letters`; None: no limit.
    - `retry_delay`: seconds between the second and the third attempt. The second attempt has no delay. Later delays
      are 3, 7, 15, … times as long, up to a minute.
    """

    def __init__(
        self,
        client: BaseClient,
        path: str,
        *,
        max_attempts: int | None = DEFAULT_MAX_ATTEMPTS,
        retry_delay: float = 1.0,
    ) -> None:
        require_type("max_attempts", max_attempts, int, optional=True)
        require_seconds(retry_delay=retry_delay)
        if max_attempts is not None and max_attempts < 1:
            raise LocalProtocolError(f"{path}: max_attempts must be at least 1, or None, not {max_attempts}")
        if not 0 <= retry_delay < inf:
            raise LocalProtocolError(f"{path}: retry_delay must be a number of seconds, not {retry_delay}")
        self.path = path
        self.max_attempts = max_attempts
        self.retry_delay = retry_delay
        self._client = client
        self._entries = join(path, "entries")
        self._taken = join(path, "taken")
        self._consumers = ContenderQueue(client, join(path, "waiting"), LOCK_RULES["kazoo"])

    @property
    def dead_letters(self) -> "LockingQueue":
        """The queue of the items that had their last attempt. It has no limit of attempts itself."""
        return LockingQueue(self._client, join(self.path, "dead"), max_attempts=None, retry_delay=self.retry_delay)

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
        return await count_entries(self._client, self._entries)

    async def _make_paths(self) -> None:
        for path in self._taken, join(self.path, "attempts"), self._entries:
            await until_answered(partial(self._client.ensure_path, path))

    # Consumers.

    @takes_work
    async def run(self, work: Callable[[Item], Awaitable[object]]) -> NoReturn:
        """Take one item after the other, and call `work` with it like the body of `take`, until this call is cancelled.

        An error of `work` is logged, and counts as a failed attempt. Continues through connection loss and session
        expiry. Raises `ClientClosed`, and errors such as `NoAuth` that prevent a take.
        """
        require_async(self.path, work)
        taken: list[Item] = []

        async def note_and_work(item: Item) -> None:
            taken.append(item)
            await work(item)

        while True:
            taken.clear()
            try:
                await run_in_block(self.take(), note_and_work, Item.give_back)
            except (Exception, anyio.get_cancelled_exc_class()) as error:
                if is_own_cancellation(error):
                    raise
                if await pause_if_interrupted(self.path, error):
                    continue
                if not taken or self._client.session.is_closed or ended_block() is not None:
                    raise
                log.exception("%s: attempt %d has failed", taken[0].path, taken[0].attempt)

    @takes_work
    def running(self, work: Callable[[Item], Awaitable[object]]) -> AbstractAsyncContextManager[None]:
        """`async with queue.running(work): …`: call `run` with `work` in the background, and log its errors.

        The end of the scope stops `work`, and waits for it. The item returns to the queue, unless it was consumed.
        """
        require_async(self.path, work)
        return in_background(self._client, self.path, partial(self.run, work))

    @scope_function
    async def take(self, *, timeout: float | None = None) -> AsyncIterator[Item]:
        """`async with queue.take() as item: …`: take the first free item.

        Raises `WaitTimeout` if no item was free for `timeout` seconds; we hold nothing then. With a `timeout` of 0, the
        call waits for no item, and at most 1 s for the server; it may raise `ConnectionLost`. On exit, raises
        `LockLost` if we no longer hold the item.

        If the call is just taking an item when its timeout ends, it waits up to one more second for the server.
        """
        search = _Search(timeout)
        lost = None
        try:
            item = await self._find(search, timeout)
            validity, node = item._validity, item._node
            try:
                with self._client.session.lifetime.guarding(validity, node.session_id):
                    node.add_callback(item._on_node_changed)
                    with guarded(validity):
                        yield item
                if not item.is_over:
                    lost = validity.lost
            except Exception:
                is_last = self.max_attempts is not None and item.attempt >= self.max_attempts
                if is_last and not item.is_over and validity.ended is None:
                    validity.give_up()
                    await self._give_up(item, search)
                raise
            finally:
                validity.give_up()
            if lost is None and not item.is_over:
                await item.consume()
        finally:
            if search.item is None:
                await self._abandon(search)
            elif search.lock is not None:
                await self._release(search.item)
        if lost is not None:
            raise item._loss_error(lost)

    async def _find(self, search: _Search, timeout: float | None) -> Item:
        with search.limit:
            while timeout == 0 and search.item is None and (names := await self._free_items()):
                await self._take_one_of(names, search)
            while search.item is None and timeout != 0:
                try:
                    await retry_forever(partial(self._search, search))
                except LockLost:  # our place in the queue of consumers was lost, or a lock of the caller
                    if ended_block() is not None:
                        raise
        if search.item is None:
            with anyio.CancelScope(deadline=search.limit.deadline):  # the timeout also applies to the clean-up
                await self._abandon(search)
            raise WaitTimeout(f"{self.path}: no item in {timeout:g} s")
        return search.item

    async def _search(self, search: _Search) -> None:
        """Take a free item, or else wait for one."""
        if search.lock is not None:  # an interrupted call may have locked an item
            await self._try_to_abandon(search.lock)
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
        with ExitStack() as watches:

            async def read_and_watch(wanted: Range) -> list[str]:
                names, change = await read_range_and_watch(self._client, wanted)
                watches.callback(change.cancel)
                change.add_callback(lambda _: woken.set())
                return names

            await read_and_watch(Range(self._taken, ChildOrder.NAME, 0))
            if free := in_order(await read_and_watch(first_entry(self._entries, self._taken))):
                await self._take_one_of(free, search)
            else:
                await woken.wait()

    async def _free_items(self) -> list[str]:
        """Return the first free item, and possibly later free items, in order."""
        return in_order(await read_range(self._client, first_entry(self._entries, self._taken)))

    async def _take_one_of(self, names: list[str], search: _Search) -> None:
        for name in names:
            entry = join(self._entries, name)
            try:
                with search.finishing():
                    node, attempt = await self._lock_and_count(name, search)
                    await self._delete_stale_fences(name, node)
                    value, _ = await self._client.get(entry)
            except (NodeExists, NoNode, BadVersion):  # another consumer has taken the item meanwhile
                await self._abandon(search)
                continue
            validity = ValidityScope(
                entry, self._client.session.deadline, margin=least_margin(self._client.session.timeout)
            )
            item = Item(self._client, entry, value, attempt, node, validity)
            if self.max_attempts is None or item.attempt <= self.max_attempts:
                search.item = item
                return
            await self._give_up(item, search)

    async def _lock_and_count(self, name: str, search: _Search) -> tuple[ContenderNode, int]:
        """Lock an item, and return the number of this attempt too. Raises `NodeExists`, `NoNode` and `BadVersion`."""
        count = _count_of(join(self._entries, name))
        try:
            return await self._lock_item(name, search, Create(count, b"1"), Delete(count, 0)), 1
        except NoNode as error:
            if error.path == count:  # kazoo has created the queue
                await self._make_paths()
            raise
        except NodeExists as error:
            if error.path != count:
                raise
        data, stat = await self._client.get(count)
        attempt = 1 + (int(data[:9]) if data.isdigit() else 0)
        increment, undo = Set(count, b"%d" % attempt, stat.version), Set(count, data, stat.version + 1)
        return await self._lock_item(name, search, increment, undo), attempt

    async def _lock_item(self, name: str, search: _Search, count: Op, undo: Set | Delete) -> ContenderNode:
        """Create our znodes in `taken`, in one transaction with `count`. `undo` would revert `count`."""
        search.extend()
        # Unique data for each attempt, so that we recognize our znode if the reply to its create is lost.
        unique = self._client.session.unique_name()
        entry, fence = join(self._entries, name), join(self._taken, f"{name}.{unique}")
        node = ContenderNode(
            self._client, self._taken, name, unique, sequence=False, needed=entry, also=(count,), fence_path=fence
        )
        search.lock = _ItemLock(node, (Check(fence), undo))
        await node.ensure_created()
        return node

    async def _delete_stale_fences(self, name: str, node: ContenderNode) -> None:
        """Delete the fences of former consumers. A fence remains if another client deletes the znode in `taken`."""
        assert node.fence_path is not None, "a taken item has a fence"
        wanted = Range(self._taken, ChildOrder.NAME, 2, start=f"{name}.")
        while True:
            fences = [join(self._taken, each) for each in await read_range(self._client, wanted)]
            stale = [Delete(each) for each in fences if each.startswith(f"{node.path}.") and each != node.fence_path]
            if not stale:
                return
            try:
                await self._client.multi([Check(node.fence_path), *stale])
            except NoNode as error:
                if error.op_index == 0:
                    raise

    # The end of a take.

    async def _abandon(self, search: _Search) -> None:
        """Free the item of a take that ends before its body. That take does not count as an attempt."""
        lock, search.lock = search.lock, None
        if lock is not None and lock.node.session_id:
            await clean_up(self._client, partial(self._try_to_abandon, lock))

    async def _try_to_abandon(self, lock: _ItemLock) -> None:
        node = lock.node
        try:
            if node.znode is None and node.session_id:
                await node.find()
            if node.znode is not None:
                await self._client.multi(lock.undo_attempt)
        except TEMPORARY:
            raise
        except ApiError:
            pass  # usually, we no longer hold the item
        node.unwatch()
        await node.try_leave()

    async def _release(self, item: Item) -> None:
        """Free an item after its body. A delay that grows with the attempts keeps it from using them up at once."""
        is_last = self.max_attempts is not None and item.attempt >= self.max_attempts  # the next consumer moves it
        growing = self.retry_delay * (2 ** min(item.attempt - 1, 32) - 1)
        if item._is_returning and growing and not is_last:
            await self._keep_for(min(growing, max(LONGEST_DELAY, self.retry_delay)), item)
        else:
            await item._node.leave()

    async def _give_up(self, item: Item, search: _Search) -> None:
        """Move an item that we hold to the dead-letter queue.

        The move continues after the caller's timeout. Otherwise the item would block all takes with that timeout.
        """
        search.lock = None
        await clean_up(self._client, partial(self._try_to_move, item))

    async def _try_to_move(self, item: Item) -> None:
        dead = self.dead_letters
        prefix = join(dead._entries, item.name[: len(entry_prefix(0))])
        try:
            await dead._make_paths()
            acl, _ = await self._client.get_acl(item.path)
            if any(entry.scheme == "digest" and entry.id.endswith(":x") for entry in acl):
                acl = CREATOR_ALL_ACL  # the server hides digests from a client without the permission ADMIN
            await item.consume(Create(prefix, item.value, acl=acl, sequence=True))
        except TEMPORARY:
            raise
        except CoordError as error:
            is_gone = isinstance(error, NoNode) and error.path == item.path  # an interrupted call may have moved it
            if is_gone or not isinstance(error, ApiError):
                await item._node.leave()
                return
            log.error(
                "%s: cannot move the item to %s: %s; the item is kept, so delete it or remove the cause",
                item.path,
                dead.path,
                error,
            )
            await self._keep_for(LONGEST_DELAY, item)
        else:
            log.warning("%s: moved to %s after %d attempts", item.path, dead.path, self.max_attempts)

    async def _keep_for(self, seconds: float, item: Item) -> None:
        """End our fence now, and free the item later. Consumers take other items meanwhile."""

        async def leave_later() -> None:
            await anyio.sleep(seconds)
            await item._node.leave()

        self._client.session.start_soon(leave_later)
        await clean_up(self._client, partial(self._client.delete, item.fence().path))
