"""The public class of the queue. `coord_client.recipes.queue` describes its guarantees."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from functools import cached_property, partial
from traceback import format_exception_only
from typing import Final, Generic, NoReturn, TypeVar

import anyio
import anyio.lowlevel

from coord_client._checks import Check
from coord_client._grants.blocks import block_of, current_blocks, ended_block
from coord_client._grants.grant import require_grace_period
from coord_client._grants.runner import Runner, is_own_cancellation, require_async, takes_work
from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import commit, fencing
from coord_client._runtime.event_loop import is_cancelled_by_asyncio
from coord_client._runtime.logs import log
from coord_client._runtime.misuse import made_by, scope_function
from coord_client._runtime.retry import TEMPORARY, retry_forever
from coord_client._runtime.timeouts import request_deadline
from coord_client.recipes._codec import Codec
from coord_client.recipes._common.background import in_background, in_foreground
from coord_client.recipes._common.recovery import clean_up
from coord_client.recipes.queue._claims import Claims, ItemClaim
from coord_client.recipes.queue._item import Item, ItemState
from coord_client.recipes.queue._producer import DEFAULT_PRIORITY, Producer, milliseconds
from coord_client.recipes.queue._retries import RetryPolicy, Verdict
from coord_protocol.arguments import require_type
from coord_protocol.errors import ApiError, LockLost, NoAuth, NoNode, WaitTimeout
from coord_protocol.paths import join, parent_of, split, validate_path
from coord_protocol.queues import DEAD, ITEMS, MAX_RETRY_DELAY_MS, Settlement

V = TypeVar("V")

DEFAULT_MAX_ATTEMPTS: Final = 10
"""With the default delays, these attempts last about four minutes. So a short outage of a database loses no item."""

_HOLDER_DIED: Final = "its last consumer has died, or has lost the item"
_GIVEN_BACK: Final = "its last attempt was given back or cancelled"


@made_by("client.queue(path)")
class Queue(Generic[V]):
    """A queue with at-least-once delivery, which `Client.queue` returns. Several tasks may share the object."""

    def __init__(
        self,
        *,
        client: BaseClient,
        path: str,
        codec: Codec[V],
        max_attempts: int | None,
        retry_delay: float,
        grace_period: float,
    ) -> None:
        validate_path(path)
        require_grace_period(grace_period)
        require_type("max_attempts", max_attempts, int, optional=True)
        if max_attempts is not None and max_attempts < 1:
            raise ValueError(f"{path}: max_attempts must be at least 1, or None, not {max_attempts}")
        self.path = path
        """Path of the queue's znode."""
        self.max_attempts = max_attempts
        """Number of attempts after which an item moves to `dead_letters`; None: no limit."""
        self.retry_delay = retry_delay
        """Seconds between the second and the third attempt of an item."""
        self.grace_period = grace_period
        """Seconds after the start of a planned stop at which a job is cancelled."""
        self._client = client
        self._codec: Codec[V] = codec
        self.producer: Producer[V] = Producer(client, join(path, ITEMS), codec)
        """Internal: the part of the queue that `Draft.put` uses. It may change in any release."""
        self._policy = RetryPolicy(max_attempts, milliseconds(path, retry_delay=retry_delay))
        self._claims = Claims(client, join(path, ITEMS), self._policy.first_delay_ms)

    @cached_property
    def dead_letters(self) -> Queue[V]:
        """The items that had their last attempt, as a queue without a limit of attempts. See `Item.requeue`."""
        dead = Queue(
            client=self._client,
            path=self.path,
            codec=self._codec,
            max_attempts=None,
            retry_delay=self.retry_delay,
            grace_period=self.grace_period,
        )
        dead._claims = Claims(self._client, join(self.path, DEAD), self._policy.first_delay_ms)
        dead.producer = Producer(self._client, dead._claims.directory, self._codec)
        return dead

    # Producers.

    async def put(
        self, value: V, priority: int = DEFAULT_PRIORITY, *, delay: float = 0.0, fence: Check | None = None
    ) -> str:
        """Add an item with `value`, and return its name when it is committed. Creates missing parents.

        The item keeps its name: see `Item.name`. Logs, `coord queue` and `coord history` show it.

        `priority`: 0 is taken first, 999 last. Raises `ValueError` for another number. `delay`: seconds before the
        item is due. Time without a leader does not count. `fence`: see `Held.fence`.

        A value that a consumer could not read again is not sent: it raises `InvalidRecord`, or `TypeError` in a queue
        of bytes.
        """
        [name] = await self.put_all([value], priority, delay=delay, fence=fence)
        return name

    async def put_all(
        self, values: Iterable[V], priority: int = DEFAULT_PRIORITY, *, delay: float = 0.0, fence: Check | None = None
    ) -> list[str]:
        """Add an item for each of `values`, in one transaction of at most 1 MB: either all are added or none.

        Returns the names of the items. `put` explains `priority`, `delay` and `fence`.
        """
        if isinstance(values, str | bytes | bytearray | memoryview | Mapping):
            name = type(values).__name__
            raise TypeError(f"{self.path}: put_all takes several values, not one {name}; pass a list, or call `put`")
        if not (operations := self.producer.operations(values, priority, delay)):
            return []
        await self._claims.require_coord()
        committed = await commit(self._client.session, self._client.default_acl, [*operations, *fencing(fence)])
        return [split(result)[1] for result in committed.results if isinstance(result, str)]

    async def size(self) -> int:
        """Return the number of items, including those that are held or delayed."""
        try:
            return (await self._client.get(self._claims.directory)).stat.num_children
        except NoNode:
            return 0

    async def requeue_dead_letters(self) -> int:
        """Move the dead letters back to the queue, with all their attempts again. Return their number.

        Dead letters that a client holds stay.
        """
        return len(await self.dead_letters._claims.settle_free(None, Settlement.TO_ITEMS))

    async def requeue(self, names: Iterable[str]) -> list[str]:
        """Move the items and dead letters with these `names` to the end of the queue.

        They are due at once, and have all attempts again.

        Returns the names of the moved items. An item that is missing, or that a client holds, is skipped.
        """
        return await self._settle_named(names, Settlement.TO_ITEMS)

    async def drop(self, names: Iterable[str]) -> list[str]:
        """Delete the items and dead letters with these `names`.

        Returns the names of the deleted items. An item that is missing, or that a client holds, is skipped.
        """
        return await self._settle_named(names, Settlement.CONSUME)

    async def _settle_named(self, names: Iterable[str], how: Settlement) -> list[str]:
        if isinstance(names, str):
            raise TypeError(f"{self.path}: pass a list of names, not one str")
        wanted = set(names)
        settled = await self.dead_letters._claims.settle_free(wanted, how)
        if rest := wanted.difference(settled):
            settled += await self._claims.settle_free(rest, how)
        return settled

    # Consumers.

    @takes_work
    async def run(self, work: Callable[[Item[V]], Awaitable[object]]) -> NoReturn:
        """Take one item after the other, and call `work` with it like the body of `take`, until this call is cancelled.

        A cancellation is a planned stop: `work` finishes its item, and no further item is taken. If `work` has not
        ended after the queue's `grace_period`, it is cancelled, and the item returns to the queue.

        An error of `work` is logged, and counts as a failed attempt. Continues through connection loss and session
        expiry. Raises `ClientClosed`, and errors such as `NoAuth` that prevent all takes.
        """
        require_async(self.path, work)
        await in_foreground(self._client, self.path, partial(self._consume, work))

    @takes_work
    def running(self, work: Callable[[Item[V]], Awaitable[object]]) -> AbstractAsyncContextManager[None]:
        """`async with queue.running(work): …`: call `run` with `work` in the background, and log its errors.

        The end of the scope is a planned stop: it waits until `work` has finished its item.
        """
        require_async(self.path, work)
        return in_background(self._client, self.path, partial(self._consume, work))

    @scope_function
    async def take(self, *, timeout: float | None = None) -> AsyncIterator[Item[V]]:
        """`async with queue.take() as item: …`: take the first item that is free and due.

        Raises `WaitTimeout` if no item was free for `timeout` seconds, and `OperationTimeout` if no server answers
        then. We hold nothing after these errors. With a `timeout` of 0, the call waits for no item; it may raise
        `ConnectionLost`. On exit, raises `LockLost` if we no longer hold the item. An item that this client may not
        read raises `NoAuth`, and counts as a failed attempt.

        A planned stop of the client, or of a grant around the call, waits for the body. Later calls get no item.

        After its timeout, the call waits up to one more second for the server's last answer.
        """
        claim = await self._next_claim(timeout)
        item, failure = Item(self._client, claim, self._codec, self.grace_period), None
        grants = self._client.session.grants
        try:
            await anyio.lowlevel.checkpoint_if_cancelled()  # a cancellation before the body costs no attempt
            async with block_of(item):
                item._state = ItemState.HELD
                try:
                    yield item
                except Exception as error:
                    is_given_back = item._state is ItemState.GIVEN_BACK and not isinstance(error, LockLost)
                    failure = error if item.lost is None or is_given_back else None
                    raise
            if not item.is_over and grants.are_all_tasks_cancelled and is_cancelled_by_asyncio():
                raise anyio.get_cancelled_exc_class()  # the body has swallowed it, and so is not finished
            if not item.is_over and item._may_be_cancelled and item.lost is None:
                log.warning("%s: the job has outlasted its grace_period, and is repeated", item.path)
            elif not item.is_over:
                await item.consume()
        finally:
            is_lost = item._loss is not None or item._may_be_cancelled
            grants.remove(item)
            claim.watch.cancel()
            if item._state is ItemState.SETTLED:
                self._claims.health.on_success()
            else:
                verdict = self._verdict(item, failure)._replace(is_lost=is_lost)
                await clean_up(self._client, partial(self._return, claim, verdict))

    def _verdict(self, item: Item[V], failure: Exception | None) -> Verdict:
        """Decide what follows a body that has not consumed its item. `failure`: the error that it has raised."""
        if item._state in (ItemState.TAKEN, ItemState.HANDED_OVER):
            return Verdict(Settlement.UNDO, item._delay_ms or 0)
        if item._state is ItemState.GIVEN_BACK or failure is not None:
            return self._on_failure(item._claim, failure, item._delay_ms)
        return self._policy.verdict(item.attempt, "")  # a cancellation or a loss says nothing about this consumer

    async def _consume(self, work: Callable[[Item[V]], Awaitable[object]], runner: Runner) -> NoReturn:
        taken: list[Item[V]] = []

        async def note_and_work(item: Item[V]) -> None:
            taken.append(item)
            await work(item)

        while True:
            taken.clear()
            try:
                await runner.call(self.take, note_and_work)
            except (Exception, anyio.get_cancelled_exc_class()) as error:
                if is_own_cancellation(error):
                    raise
                if await runner.pause_after_loss(error):
                    continue
                if self._client.session.is_closed or ended_block() is not None:
                    raise
                if taken:
                    log.exception("%s: attempt %d has failed", taken[0].path, taken[0].attempt)
                elif isinstance(error, NoAuth) and parent_of(error.path) == self._claims.directory:
                    log.error("%s", error)
                else:
                    raise

    async def _next_claim(self, timeout: float | None) -> ItemClaim:
        """Claim an item that this client can read, and that has an attempt left. Raises `WaitTimeout` and `NoAuth`."""
        with request_deadline(timeout, self.path) as until, self._client.session.grants.waiting_for_work():
            find = partial(retry_forever, partial(self._claims.claim, until))
            while claim := await (self._claims.claim_now() if timeout == 0 else find()):
                if not self._client.session.grants.admits_job(current_blocks()):
                    claim.watch.cancel()
                    await clean_up(self._client, partial(self._return, claim, Verdict(Settlement.UNDO)))
                    with self._client.session.states.until_closed():
                        await anyio.sleep_until(until)
                    break
                if self._policy.is_exhausted_by(claim.attempt - 1):
                    claim.watch.cancel()
                    verdict = Verdict(Settlement.TO_DEAD, is_attempt=False)
                    await clean_up(self._client, partial(self._return, claim, verdict))
                elif claim.data is None:
                    error = NoAuth(parent_of(claim.path), "this consumer may not read the item; correct the item's ACL")
                    await clean_up(self._client, partial(self._return, claim, self._on_failure(claim, error)))
                    raise error
                else:
                    await self._update_copies(claim)
                    return claim
            if timeout != 0:
                await self._client.session.require_answer(self.path)
        raise WaitTimeout(f"{self.path}: no item in {timeout:g} s")

    async def _update_copies(self, claim: ItemClaim) -> None:
        """Wait until the client's copies in memory have caught up with a claim. An exception takes the claim back."""
        try:
            await retry_forever(partial(self._client.session.update_copies, parent_of(claim.path)))
        except BaseException:
            claim.watch.cancel()
            await clean_up(self._client, partial(self._return, claim, Verdict(Settlement.UNDO)))
            raise

    def _on_failure(self, claim: ItemClaim, error: Exception | None, delay_ms: int | None = None) -> Verdict:
        self._claims.health.on_failure(parent_of(claim.path), anyio.current_time())
        text = "" if error is None else "".join(format_exception_only(error)).strip()
        return self._policy.verdict(claim.attempt, text, delay_ms)

    async def _return(self, claim: ItemClaim, verdict: Verdict) -> None:
        """End the claim of an item that was not consumed. If the item cannot move, it stays for a minute."""
        item, dead = parent_of(claim.path), join(self.path, DEAD)
        text = verdict.error
        if verdict.how is Settlement.TO_DEAD and not text:  # the error of an earlier attempt alone would mislead
            text = _GIVEN_BACK if verdict.is_attempt and not verdict.is_lost else _HOLDER_DIED
            text += f"; earlier error: {claim.error}" if claim.error else ""
        try:
            await self._claims.settle(claim.path, verdict._replace(error=text))
        except (*TEMPORARY, NoNode):
            raise
        except ApiError as error:
            if verdict.how is not Settlement.TO_DEAD:
                raise
            await self._claims.settle(claim.path, Verdict(Settlement.RETRY, MAX_RETRY_DELAY_MS, verdict.error))
            log.error(
                "%s: cannot move the item to %s: %s; it is kept, so delete it or remove the cause", item, dead, error
            )
        else:
            if verdict.how is Settlement.TO_DEAD:
                log.warning("%s: moved to %s after %d attempts", item, join(dead, split(item)[1]), self.max_attempts)
