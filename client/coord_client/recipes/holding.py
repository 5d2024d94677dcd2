"""Hold a right, such as a lock, and stop work before another client can get it.

Lock, read/write lock, semaphore and election return a `Held` for the body of their `async with`. When the right is
lost, the body is cancelled, and `LockLost` is raised after it. This happens before the session can have expired on the
server (`Client.session_deadline`), or when another client deletes or changes the znode of the right.

Code that blocks the event loop cannot be cancelled, nor can a suspended process. Requests that it sends afterwards are
refused if they carry the token: `held.token` for external stores, which must remember the highest token seen, and
`held.fence()` for transactions in coord. Code that cancellation does not reach, for example in a thread, checks
`held.lost` or waits for `held.wait_lost()`.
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
    """A right that this client holds."""

    def __init__(self, path: str, claim: ContenderNode, validity: ValidityScope) -> None:
        assert claim.znode is not None, "nothing is held"
        self.path = path
        self.name: str = claim.name
        """Name of this client, as other clients see it."""
        self.znode: str = claim.znode
        self.token: int = claim.token
        """The zxid at which our znode was created; higher than that of every earlier holder."""
        self._version = claim.version
        self._validity = validity

    def fence(self) -> Check:
        """Return a check to put first in a transaction, which then fails if we no longer hold the right.

        It fails with `NoNode`, or with `BadVersion` if another client has written to our znode.
        """
        return Check(self.znode, self._version)

    def release(self) -> None:
        """Release the right: the body is cancelled, and then our znode is deleted. `LockLost` is not raised."""
        self._validity.give_up()

    @property
    def deadline(self) -> float:
        """Time until which the right is guaranteed, on the clock of `anyio.current_time()`.

        Each answered ping extends it. There is no guarantee if another client deletes our znode.
        """
        return self._validity.deadline

    def remaining(self) -> float:
        """Seconds until the deadline; 0 if the right has ended or was released."""
        if self._validity.ended is not None:
            return 0.0
        return self.deadline - anyio.current_time()

    @property
    def lost(self) -> str | None:
        """Reason why work under the right must stop, also after `release`; None while we hold the right."""
        return self._validity.ended

    def check(self) -> None:
        """Raise `LockLost` if work under the right must stop."""
        reason = self.lost
        if reason is not None:
            raise LockLost(f"{self!r}: {reason}")

    async def wait_lost(self) -> str:
        """Wait until work under the right must stop, and return the reason.

        For tasks outside the body, which are not cancelled with it. Also returns when the body is left.
        """
        return await self._validity.wait_ended()

    def __repr__(self) -> str:
        return f"<{self.path} held by {self.name!r}, token {self.token}>"


@asynccontextmanager
async def holding(
    client: BaseClient,
    claim: ContenderNode,
    win: Callable[[], Awaitable[None]],
    held_from: Callable[[ContenderNode, ValidityScope], H],
    *,
    margin: float,
) -> AsyncIterator[H]:
    """Acquire the right that `claim` requests, hold it during the body, and release it.

    `margin`: seconds before the right ends at which the body is cancelled. Raises the errors of `win`, and `LockLost`.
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
        held = held_from(claim, validity)
        try:
            with client.session.lifetime.guarding(validity, claim.session_id), body.within(validity.scope):
                claim.add_callback(validity.end)
                held.check()  # the reply that grants the right may have waited while this process was paused
                yield held
            lost = validity.lost
        finally:
            validity.give_up()
    finally:
        await claim.leave()
    if lost is not None:
        raise LockLost(f"{held!r}: {lost}")


class SingleEntry(Generic[T]):
    """Allow one entry at a time: an object can be entered repeatedly, but not while it is already entered.

    A nested entry would wait forever for the right that the same object holds.
    """

    def __init__(self, sign: str) -> None:
        self._sign = sign
        self._is_passed = False
        self._entered: AbstractAsyncContextManager[T] | None = None

    def _pass(self) -> None:
        if self._is_passed:
            raise LocalProtocolError(f"{self._sign} is in use, and not re-entrant; make one per holder")
        self._is_passed = True

    @asynccontextmanager
    async def through(self, scope: AbstractAsyncContextManager[T]) -> AsyncIterator[T]:
        """Enter `scope`. Raises `LocalProtocolError` if the object is already entered."""
        self._pass()
        try:
            async with scope as held:
                yield held
        finally:
            self._is_passed = False

    async def enter(self, scope: AbstractAsyncContextManager[T]) -> T:
        """Enter `scope`, for the `__aenter__` of an object that is itself a context manager."""
        self._pass()
        try:
            held = await scope.__aenter__()
        except BaseException:
            self._is_passed = False
            raise
        self._entered = scope
        return held

    async def leave(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        """Leave the entered scope, for the `__aexit__` of the object."""
        entered, self._entered = self._entered, None
        assert entered is not None, "left without having been entered"
        try:
            return await entered.__aexit__(kind, error, trace)
        finally:
            self._is_passed = False
