"""The life of one request for a lock, a permit or a leadership. `Held` and `Lockable` are its public sides."""

from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from typing import Final

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Delete
from coord_client._runtime.blocks import (
    current_holder,
    forget_blocks,
    guarded,
    inherited_blocks,
)
from coord_client._runtime.event_loop import Event, new_event
from coord_client._runtime.validity import ValidityScope, least_margin
from coord_client.recipes._common.contender import Deletion, OwnContender, loss_mark
from coord_protocol.arguments import require_seconds
from coord_protocol.errors import LockLost, NoAuth

# A ping is sent every third of the session timeout, so a healthy session is confirmed for more than 0.6 of the timeout.
LONGEST_MARGIN: Final = 0.5  # fraction of the session timeout


def require_margin(client: BaseClient, margin: float) -> None:
    """Raise `ValueError` if the margin, in seconds, does not fit the client's session timeout."""
    require_seconds(margin=margin)
    if not 0 <= margin <= (longest := LONGEST_MARGIN * client.session.timeout):
        raise ValueError(
            f"invalid margin of {margin:g} s: with this session timeout it must be from 0 to {longest:g} s"
        )


def require_free_permit(client: BaseClient, path: str, node: OwnContender, permits: int) -> None:
    """Raise `RuntimeError` if the caller would wait for itself: it has all permits of the grant of `node`."""
    if len(client.session.lifetime.claims.get((node.lock, current_holder()), ())) >= permits:
        raise RuntimeError(f"{path}: this task or thread holds it already, and it is not re-entrant; release it first")


class Claim:
    """The request of one task or thread for a grant, from the start of its wait until its release.

    `margin`: seconds before the grant's deadline at which the work is stopped. `permits`: number of claims that can be
    held at a time. Raises `RuntimeError` if the caller holds all of them, as it would wait for itself.
    """

    validity: ValidityScope
    """Set by `begin`."""

    def __init__(
        self, client: BaseClient, path: str, node: OwnContender, *, margin: float = 0.0, permits: int = 1
    ) -> None:
        require_margin(client, margin)
        require_free_permit(client, path, node, permits)
        self.path = path
        self.node = node
        self.lock = node.lock
        """Parent of the znodes of all holders, which identifies the grant."""
        self.holder = current_holder()
        self.at_end = ExitStack()
        """Callbacks for the end of the claim."""
        self._client = client
        self._margin = max(margin, least_margin(client.session.timeout))
        self._delete: Deletion | None = None
        self._has_block = False
        self._is_over = False
        self._key = (self.lock, self.holder)
        client.session.lifetime.claims.setdefault(self._key, []).append(self)

    def begin(self) -> None:
        """Record that the grant is won. Raises `LockLost` if it has ended already, during a pause of this process."""
        subject = f"<{self.path} held by {self.node.name!r}, token {self.node.token}>"
        self.validity = ValidityScope(subject, self._client.session.deadline, margin=self._margin)
        self.at_end.enter_context(self._client.session.lifetime.guarding(self.validity, self.node.session_id))
        self.at_end.enter_context(self._client.session.stop.following(self.validity))
        self.at_end.callback(self.validity.release)
        self.at_end.callback(self._note_loss)
        self.node.changed.add_callback(
            lambda event: self.validity.end(f"another client changed its znode: {event.type.name}")
        )
        self.validity.check()
        forget_blocks([block for block in inherited_blocks(self.lock) if block.ended is not None])

    @asynccontextmanager
    async def block(self) -> AsyncIterator[None]:
        """Run a block under the grant, and then call `release`."""
        self._has_block = True
        try:
            with guarded(self.validity, self.lock):
                try:
                    yield
                finally:
                    await self.validity.wait_for_interrupted_tasks()
            await self.release()
        finally:
            await self.leave()

    async def release(self) -> None:
        """Call `leave`, and then raise `LockLost` if the grant was lost."""
        self._client.session.require_own_loop()
        lost = self.validity.lost
        await self.leave()
        if lost is not None:
            raise LockLost(f"{self.validity.subject}: {lost}")

    async def leave(self) -> None:
        """End the claim and delete its znode. Later calls do nothing."""
        if not self._is_over:
            self._end()
            await self.node.leave(self._delete)

    def give_up(self, delete: Deletion | None = None) -> None:
        """Begin a planned stop of the block, whose exit deletes the znode. Without a block, start the deletion.

        `delete` replaces the plain deletion of the znode.
        """
        self._client.session.require_own_loop()
        self._delete = delete or self._delete
        if self._has_block:
            self.validity.stop(self._client.session.stop.grace_period)
        elif not self._is_over:
            self._end()
            queued = self._client.session.lifetime.starting_release = new_event()
            self._client.session.start_soon(self._leave_in_background, queued)

    async def _leave_in_background(self, queued: Event) -> None:
        self._client.session.lifetime.starting_release = None
        queued.set()  # there is no checkpoint before the request is queued
        await self.node.leave(self._delete)

    def _note_loss(self) -> None:
        if self.validity.lost is not None and not self.node.changed.has_fired:
            self._delete = self._delete or self._delete_as_lost

    async def _delete_as_lost(self, znode: str) -> None:
        try:
            await self._client.transaction(loss_mark(znode), Delete(znode))
        except NoAuth:
            await self._client.delete(znode)

    def _end(self) -> None:
        self._is_over = True
        claims = self._client.session.lifetime.claims
        claims[self._key].remove(self)
        if not claims[self._key]:
            del claims[self._key]
        self.at_end.close()
