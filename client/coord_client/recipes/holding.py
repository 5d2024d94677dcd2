"""Hold a grant, such as a lock, and stop the work under it before another client can get the grant.

Lock, read/write lock, semaphore and election return a `Held` for the body of their `async with`. When the grant is
lost, the body is cancelled, and `LockLost` is raised after it. This happens before the session can have expired on the
server (`Client.session_deadline`), or when another client deletes or changes the holder's znode.

Code that blocks the event loop cannot be cancelled, nor can a suspended process. Requests that such code sends
afterwards are refused if they carry the token: `held.token` for external stores, which must remember the highest token
seen, and `held.fence()` for transactions in coord. Code that cancellation does not reach, for example in a thread,
checks `held.lost` or waits for `held.wait_lost()`.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from types import TracebackType
from typing import Final, Generic, TypeVar

import anyio

from coord_client.base_client import BaseClient
from coord_client.body import TaskBody
from coord_client.recipes.contenders import ContenderNode
from coord_client.transaction import Check
from coord_client.validity import ValidityScope
from coord_protocol.arguments import require_seconds
from coord_protocol.errors import LocalProtocolError, LockLost

# A ping is sent every third of the session timeout, so a healthy session is confirmed for more than 0.6 of the timeout.
LONGEST_MARGIN: Final = 0.5  # fraction of the session timeout

H = TypeVar("H", bound="Held")
T = TypeVar("T")


class Held:
    """A lock, permit or leadership that this client holds."""

    def __init__(self, path: str, node: ContenderNode, validity: ValidityScope) -> None:
        assert node.znode is not None, "a holder has a znode"
        self.path = path
        self.name: str = node.name
        """Name of this client, as other clients see it."""
        self.znode: str = node.znode
        self.token: int = node.token
        """Fencing token: the zxid at which our znode was created. It is higher than every earlier holder's token."""
        self._version = node.version
        self._validity = validity

    def fence(self) -> Check:
        """Return a check to put first in a transaction, which then fails if we no longer hold the lock.

        The transaction fails with `NoNode`, or with `BadVersion` if another client has written to our znode.
        """
        return Check(self.znode, self._version)

    def release(self) -> None:
        """Release the lock: the body is cancelled, and then our znode is deleted. `LockLost` is not raised."""
        self._validity.give_up()

    @property
    def deadline(self) -> float:
        """Time until which the lock is known to be held, on the clock of `anyio.current_time()`.

        Each answered ping extends the deadline. The lock ends earlier if another client deletes our znode.
        """
        return self._validity.deadline

    def remaining(self) -> float:
        """Seconds until the deadline; 0 if the lock was lost or was released."""
        if self._validity.ended is not None:
            return 0.0
        return self.deadline - anyio.current_time()

    @property
    def lost(self) -> str | None:
        """Reason why work under the lock must stop, also after `release`; None while we hold the lock."""
        return self._validity.ended

    def check(self) -> None:
        """Raise `LockLost` if work under the lock must stop."""
        reason = self.lost
        if reason is not None:
            raise LockLost(f"{self!r}: {reason}")

    async def wait_lost(self) -> str:
        """Wait until work under the lock must stop, and return the reason.

        Use this in tasks outside of the body, which are not cancelled with the body. Also returns when the body is
        left.
        """
        return await self._validity.wait_ended()

    def __repr__(self) -> str:
        return f"<{self.path} held by {self.name!r}, token {self.token}>"


@asynccontextmanager
async def holding(
    client: BaseClient,
    node: ContenderNode,
    win: Callable[[], Awaitable[None]],
    make_held: Callable[[ContenderNode, ValidityScope], H],
    *,
    margin: float,
) -> AsyncIterator[H]:
    """Call `win` to acquire a grant for `node`, hold the grant during the body, and release it.

    `margin`: seconds before the grant's deadline at which the body is cancelled. Raises the errors of `win`, and
    `LockLost`.
    """
    require_seconds(margin=margin)
    if not 0 <= margin <= LONGEST_MARGIN * client.session.timeout:
        longest = LONGEST_MARGIN * client.session.timeout
        raise LocalProtocolError(f"a margin of {margin:g} s: with this session it can be from 0 to {longest:g} s")
    body = TaskBody.of_grant()
    lost = None
    try:
        await win()
        validity = ValidityScope(client.session_deadline, margin=margin)
        held = make_held(node, validity)
        try:
            with client.session.lifetime.guarding(validity, node.session_id), body.within(validity.scope):
                node.add_callback(validity.end)
                held.check()  # the session may have expired already if this process was paused after the reply
                yield held
            lost = validity.lost
        finally:
            validity.give_up()
    finally:
        await node.leave()
    if lost is not None:
        raise LockLost(f"{held!r}: {lost}")


class SingleEntry(Generic[T]):
    """Allow one entry at a time: an object can be entered repeatedly, but not while it is already entered.

    A nested entry would wait forever for the lock that the same object holds.
    """

    def __init__(self, description: str) -> None:
        self._description = description
        self._is_entered = False
        self._scope: AbstractAsyncContextManager[T] | None = None

    def _mark_entered(self) -> None:
        if self._is_entered:
            raise LocalProtocolError(f"{self._description} is in use, and not re-entrant; make one per holder")
        self._is_entered = True

    @asynccontextmanager
    async def guard(self, scope: AbstractAsyncContextManager[T]) -> AsyncIterator[T]:
        """Enter `scope`. Raises `LocalProtocolError` if the object is already entered."""
        self._mark_entered()
        try:
            async with scope as held:
                yield held
        finally:
            self._is_entered = False

    async def enter(self, scope: AbstractAsyncContextManager[T]) -> T:
        """Enter `scope`, for the `__aenter__` of an object that is itself a context manager."""
        self._mark_entered()
        try:
            held = await scope.__aenter__()
        except BaseException:
            self._is_entered = False
            raise
        self._scope = scope
        return held

    async def leave(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        """Leave the entered scope, for the `__aexit__` of the object."""
        entered, self._scope = self._scope, None
        assert entered is not None, "only an entered object can be left"
        try:
            return await entered.__aexit__(kind, error, trace)
        finally:
            self._is_entered = False
