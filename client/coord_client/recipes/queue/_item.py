"""An item of a queue that this client holds."""

from collections.abc import Sequence
from enum import Enum, auto
from functools import cached_property, partial
from typing import Final, Generic, TypeVar

from coord_client._checks import Check, Fence
from coord_client._grants.grant import Grant, least_margin
from coord_client._grants.life_cycle import Phase
from coord_client._grants.registry import SESSION_EXPIRED
from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Op, commit, fencing
from coord_client._runtime.callbacks import call_application
from coord_client._session.watches import WatchEvent
from coord_client.recipes._codec import Codec
from coord_client.recipes.queue._claims import ItemClaim, settlement
from coord_client.recipes.queue._producer import milliseconds
from coord_client.recipes.queue._retries import Verdict
from coord_protocol.errors import CoordError, LockLost, NoNode, SessionExpired
from coord_protocol.paths import parent_of, split
from coord_protocol.queues import Settlement

V = TypeVar("V")

_CLAIM_DELETED: Final = "the item or our claim was deleted"


class ItemState(Enum):
    """How far a held item is settled."""

    TAKEN = auto()
    """The body has not begun."""

    HELD = auto()

    SETTLING = auto()
    """A call waits for the transaction that ends the claim."""

    IN_DOUBT = auto()
    """That call has ended without an outcome. The transaction may still be applied."""

    SETTLED = auto()
    """The item has left its directory."""

    GIVEN_BACK = auto()
    """The body is cancelled, and its end returns the item to the queue as after a failed attempt."""

    HANDED_OVER = auto()
    """The item is given back in a planned stop. The attempt does not count, as the item has not failed."""


class Item(Grant, Generic[V]):
    """An item that this client holds. A job that returns counts as finished, and its item is consumed.

    A job that may take longer than its queue's `grace_period` can check `should_stop`, save its progress, and call
    `release`.
    """

    _is_job = True

    def __init__(self, client: BaseClient, claim: ItemClaim, codec: Codec[V], grace_period: float) -> None:
        """Begin the grant for a claim. The caller must remove it from the session's grants."""
        assert claim.data is not None, "an unreadable item is not given to the application"
        session, path = client.session, parent_of(claim.path)
        super().__init__(
            f"<{path}, attempt {claim.attempt}>",
            claim.token,
            Fence(claim.path),
            deadline=session.deadline,
            margin=least_margin(session.timeout),
            grace_period=grace_period,
        )
        self.path: str = path
        """Path of the item's znode."""
        self.name: str = split(path)[1]
        """Znode name `item-<priority>-<number>`, which `put` has returned. The item keeps it, also as a dead letter."""
        self.data: bytes = claim.data
        """Data of the item, as it is stored."""
        self.attempt: int = claim.attempt
        """Number of times that the item was taken, including this time. A requeued item counts from 1 again."""
        self.last_error: str | None = claim.error or None
        """Type and message of the error that has ended the latest failed attempt; None if no attempt had an error."""
        self._client = client
        self._claim = claim
        self._codec = codec
        self._state = ItemState.TAKEN
        self._delay_ms: int | None = None
        """The delay that `release` has named."""
        session.grants.add(self)
        if claim.session_id != session.session_id:
            self._lose(SESSION_EXPIRED)
        claim.watch.add_callback(self._on_claim_changed)

    @property
    def value(self) -> V:
        """The item's data as an object of the queue's type. Raises `InvalidRecord` if the data cannot be decoded."""
        return self._decoded

    @cached_property
    def _decoded(self) -> V:
        return call_application(partial(self._codec.decode, self.path), self.data)

    @property
    def is_over(self) -> bool:
        """Whether the item was consumed, requeued or released."""
        return self._state in (ItemState.SETTLED, ItemState.GIVEN_BACK, ItemState.HANDED_OVER)

    async def consume(self, *operations: Op, fence: Check | None = None) -> None:
        """Delete the item now, in one transaction with `operations`. Leave the body after this.

        If one of `operations` fails, raises its error, with `op_index` counted within `operations`; we still hold the
        item then. Raises `LockLost` if we no longer held the item. `fence`: the fence of another grant.
        """
        await self._settle(Settlement.CONSUME, [*operations, *fencing(fence)])

    async def requeue(self) -> None:
        """Move the item to the end of its queue, with all its attempts again. Leave the body after this.

        A dead letter returns to the queue from which it came. Raises `LockLost` if we no longer held the item.
        """
        await self._settle(Settlement.TO_ITEMS, [])

    def release(self, *, delay: float | None = None) -> None:
        """Return the item to the queue. The body is cancelled without a grace period, as it need not finish the job.

        `delay`: seconds before the next attempt, in place of the queue's growing delay. To store an error with the
        item, raise the error directly after this call.

        The take counts like a failed attempt, except in a planned stop. After the end of the body, the call does
        nothing.
        """
        self._client.session.require_own_loop()
        delay_ms = self._delay_ms if delay is None else milliseconds(self.path, delay=delay)
        if self._phase is not Phase.RELEASED:
            if self._state is not ItemState.SETTLED:
                self._state = ItemState.HANDED_OVER if self._phase is Phase.STOPPING else ItemState.GIVEN_BACK
                self._delay_ms = delay_ms
            self._finish()

    @property
    def _may_be_cancelled(self) -> bool:
        """Whether the grace period is over. A job that returns after that time may have swallowed its cancellation."""
        is_late = self._life.is_cancelled or self._now() >= self._life.grace_ends_at
        return is_late and not self._has_missed_cancellation

    async def _settle(self, how: Settlement, operations: Sequence[Op]) -> None:
        """Remove the item from its directory, in one transaction with `operations`: see `consume`."""
        if self.is_over:
            raise RuntimeError(f"{self.path} was already consumed or released")
        if self._loss is not None:
            raise self._error(self._loss)
        # The settlement comes first, so that it makes room in a full quota. It deletes the claim, so a check of the
        # item's own fence would fail. A check that succeeds takes its place, so that `op_index` stays correct.
        own, directory = self._claim.path, Check(parent_of(self.path))
        operations = [directory if isinstance(each, Check) and each.path == own else each for each in operations]
        client, before, self._state = self._client, self._state, ItemState.SETTLING
        try:
            await commit(client.session, client.default_acl, operations, first=[settlement(own, Verdict(how))])
        except CoordError as error:
            if error.definite and self._state is ItemState.SETTLING:
                self._state = before
            is_gone = isinstance(error, NoNode) and error.op_index is None  # only the settlement has no index
            if is_gone:
                self._lose(_CLAIM_DELETED)
            if is_gone or isinstance(error, SessionExpired):
                raise self._error(self._loss or str(error)) from error
            raise
        else:
            self._state = ItemState.SETTLED
        finally:
            if self._state is ItemState.SETTLING:
                self._state = ItemState.IN_DOUBT
            if self._state is not ItemState.SETTLED and self._claim.watch.has_fired:
                self._lose(_CLAIM_DELETED)

    def _on_claim_changed(self, event: WatchEvent) -> None:
        if self._state in (ItemState.TAKEN, ItemState.HELD):
            self._lose(f"another client changed its znode: {event.type.name}")
        elif self._state is ItemState.IN_DOUBT:
            self._lose(_CLAIM_DELETED)

    def _error(self, reason: str) -> LockLost:
        is_definite = self._state not in (ItemState.SETTLING, ItemState.IN_DOUBT)
        error = super()._error(reason if is_definite else f"{reason}; it may have been consumed by us")
        error.definite = is_definite
        return error
