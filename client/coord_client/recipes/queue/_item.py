"""An item of a queue that this client holds."""

from functools import cached_property, partial
from typing import Generic, TypeVar

from coord_client._operations.transaction import Check, Op, fencing
from coord_client._runtime.callbacks import call_application
from coord_client.recipes._codec import Codec
from coord_client.recipes.queue._grant import ItemGrant
from coord_protocol.paths import parent_of, split
from coord_protocol.queues import Settlement

V = TypeVar("V")


class Item(Generic[V]):
    """An item that this client holds."""

    def __init__(self, grant: ItemGrant, codec: Codec[V]) -> None:
        claim = grant.claim
        assert claim.data is not None, "an unreadable item is not given to the application"
        self.path: str = parent_of(claim.path)
        """Path of the item's znode."""
        self.name: str = split(self.path)[1]
        """Znode name `item-<priority>-<number>`; the name stays the same if the item is returned and taken again."""
        self.data: bytes = claim.data
        """Data of the item, as it is stored."""
        self.attempt: int = claim.attempt
        """Number of times that the item was taken, including this time. A dead letter counts from 1 again."""
        self.token: int = claim.token
        """Fencing token: the zxid at which we took the item. It is higher than every earlier holder's token."""
        self.last_error: str | None = claim.error or None
        """Type and message of the error that has ended the latest failed attempt; None if no attempt had an error."""
        self._grant = grant
        self._codec = codec

    @property
    def value(self) -> V:
        """The item's data as an object of the queue's type. Raises `InvalidRecord` if the data cannot be decoded."""
        return self._decoded

    @cached_property
    def _decoded(self) -> V:
        return call_application(partial(self._codec.decode, self.path), self.data)

    @property
    def is_over(self) -> bool:
        """Whether the item was consumed, requeued or given back."""
        return self._grant.is_over

    def check(self) -> None:
        """Raise `LockLost` if we no longer hold the item. Use it in code that cancellation does not reach."""
        if (reason := self._grant.validity.ended) is not None:
            raise self._grant.loss_error(reason)

    def should_stop(self) -> bool:
        """Return whether a planned stop has begun, or we no longer hold the item.

        A planned stop interrupts no job, and waits for the client's `grace_period`. A job that would take longer can
        save its progress and call `give_back`. A job that returns counts as finished, and its item is consumed.
        """
        return self._grant.validity.should_stop()

    async def wait_for_stop(self, timeout: float | None = None) -> None:
        """Wait until `should_stop` returns True. Raises `WaitTimeout` after `timeout` seconds."""
        await self._grant.validity.wait_for_stop(timeout)

    def __repr__(self) -> str:
        return f"<{self.path}, attempt {self.attempt}>"

    def fence(self) -> Check:
        """Return a check that fails if we no longer hold the item; see `Held.fence`."""
        return Check(self._grant.claim.path)

    async def consume(self, *operations: Op, fence: Check | None = None) -> None:
        """Delete the item now, in one transaction with `operations`. Leave the body after this.

        If one of `operations` fails, raises its error, with `op_index` counted within `operations`; we still hold the
        item then. Raises `LockLost` if we no longer held the item. `fence`: the fence of another grant.
        """
        await self._grant.settle(Settlement.CONSUME, [*operations, *fencing(fence)])

    async def requeue(self) -> None:
        """Move the item to the end of its queue, with all its attempts again. Leave the body after this.

        A dead letter returns to the queue from which it came. Raises `LockLost` if we no longer held the item.
        """
        await self._grant.settle(Settlement.TO_ITEMS, [])

    def give_back(self) -> None:
        """Return the item to the queue: the body is cancelled, and then the item is free.

        The take counts like a failed attempt, except in a planned stop. After the end of the body, the call does
        nothing.
        """
        self._grant.give_back()
