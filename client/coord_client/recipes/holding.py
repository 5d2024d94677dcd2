"""Hold a grant, such as a lock, and stop the work under it before another client can get the grant.

Locks and elections return a `Held`. The grant is lost before the session can have expired on the server
(`Held.deadline`), or when another client deletes or changes the holder's znode. There are three ways to hold a grant:

    lock = client.lock("/locks/report")

    async with lock as held:       # a loss cancels the block, and refuses its writes (`coord_client._runtime.blocks`)
        ...

    held = await lock.acquire()    # a loss interrupts nothing: use `held.check()` and `held.fence()`
    ...
    await lock.release()           # in any task or thread

    async def work(held): ...
    await lock.run(work)           # runs `work` like a block, and acquires the lock again after each loss

A *planned stop* is no loss: the grant stays valid until the work has ended, for at most the client's `grace_period`.
The end of `running`, a cancellation of `run`, and `held.release()` are planned stops. See `Held.should_stop`.

Code that blocks the event loop cannot be cancelled, nor can a suspended process. Requests that such code sends
afterwards are refused if they carry the token: `held.token` for external stores, which must remember the highest token
seen, and `held.fence()` for transactions in coord.
"""

import sys
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from types import TracebackType
from typing import Final, Generic, TypeVar

import anyio
import anyio.lowlevel

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Check
from coord_client._runtime.blocks import (
    contending_for,
    current_blocks,
    current_holder,
    entry_to_leave,
)
from coord_client._runtime.misuse import async_only
from coord_client._runtime.supervision import Runner, current_runner, require_async, takes_work
from coord_client._runtime.timeouts import asking, seconds_of
from coord_client.recipes._common.background import in_background, in_foreground
from coord_client.recipes._common.claim import Claim, require_free_permit
from coord_client.recipes._common.contender import Kind, OwnContender, first_contender
from coord_protocol.arguments import require_seconds
from coord_protocol.errors import CoordError, LockLost, WaitTimeout
from coord_protocol.paths import validate_path

NAMING_TIMEOUT: Final = 0.2  # seconds after a timeout in which the name of the holder is read, for the error

T = TypeVar("T")
R = TypeVar("R")


class Held:
    """A lock, permit or leadership that this client holds.

    Any thread may call `check`, `should_stop`, `remaining` and `fence`.
    """

    def __init__(self, claim: Claim) -> None:
        node = claim.node
        assert node.path, "a holder has a znode"
        self.path: str = claim.path
        """Path of the lock."""
        self.name: str = node.name
        """Name of this client, as other clients see it."""
        self.znode: str = node.path
        """Path of this client's own znode, which is below the lock's path."""
        self.token: int = node.token
        """Fencing token: the zxid at which our znode was created. It is higher than every earlier holder's token."""
        self._version = node.version
        self._claim = claim
        self._validity = claim.validity

    def fence(self) -> Check:
        """Return a check to put first in a transaction, which then fails if we no longer hold the lock.

        The transaction fails with `NoNode`, or with `BadVersion` if another client has written to our znode.

        The writes of recipes accept the check as their argument `fence`, and raise `LockLost` if it fails.
        """
        return Check(self.znode, self._version)

    def release(self) -> None:
        """Release the lock without waiting.

        For the lock's block, this is a planned stop: see `should_stop`. The block's exit deletes our znode. After
        `acquire`, a background task deletes the znode.
        """
        self._claim.give_up()

    @property
    def deadline(self) -> float:
        """Time until which the lock is known to be held, on the clock of `anyio.current_time()`.

        Each answered ping extends the deadline. The lock ends earlier if another client deletes our znode.
        """
        return self._validity.deadline

    def remaining(self) -> float:
        """Seconds until the deadline, or the end of a grace period; 0 if the lock was lost or was released."""
        return self._validity.remaining()

    @property
    def lost(self) -> str | None:
        """Reason why the lock is lost or released; None while we hold the lock, also during a planned stop."""
        return self._validity.ended

    def check(self) -> None:
        """Raise `LockLost` if the lock is lost or released. During a planned stop, we still hold the lock."""
        self._validity.check()

    def should_stop(self) -> bool:
        """Return whether the work should end, because a planned stop has begun, or because the lock is lost.

        Work that has called this method or `wait_for_stop` handles a planned stop itself, and is not interrupted. So
        `while not held.should_stop(): …` finishes each step that it has begun, and can then save its state. Make the
        first call before the first step.

        A planned stop interrupts other work. A task is cancelled. In a thread, `sleep` raises `ScopeEnded`, and so does
        a call that waits for longer than a second or two.

        In both cases, the lock is held until the work has ended, or is lost at the end of the client's `grace_period`.
        A loss stops all work at once.
        """
        return self._validity.should_stop()

    async def wait_for_stop(self, timeout: float | None = None) -> None:
        """Wait until `should_stop` returns True. Raises `WaitTimeout` after `timeout` seconds."""
        await self._validity.wait_for_stop(timeout)

    async def wait_lost(self, timeout: float | None = None) -> str:
        """Wait until the lock is lost or released, and return the reason.

        Use this after `acquire`, and in tasks that are not cancelled with the lock's block. Raises `WaitTimeout` if
        the lock is still held after `timeout` seconds.
        """
        return await self._validity.wait_ended(timeout)

    async def sleep(self, seconds: float) -> None:
        """Sleep for `seconds`, or until the work should stop. Use this in place of `time.sleep` and `asyncio.sleep`.

        Raises `LockLost` if the lock is lost or released. In a planned stop, the call returns early to work that uses
        `should_stop`, and interrupts other work.
        """
        require_seconds(seconds=seconds)
        validity = self._validity
        with anyio.move_on_after(seconds):
            await validity.wait_until(lambda: validity.is_stop_due)
        await anyio.lowlevel.checkpoint()
        self.check()
        if validity.interrupts_work:
            runner = current_runner.get(None)
            own = [block for block in current_blocks() if runner is None or block not in runner.outer]
            if any(block.validity is validity for block in own):
                raise validity.new_scope_ended()
            raise LockLost(f"{validity.subject}: it is about to be released")  # no `with` would catch `ScopeEnded`

    def __repr__(self) -> str:
        return self._validity.subject


@dataclass(slots=True, eq=False)
class _Entry(Generic[T]):
    """One holder of a `Lockable`."""

    holder: object
    claim: Claim
    held: T
    block: AbstractAsyncContextManager[None] | None = None
    """The holder's `with` block; None after `acquire`."""


@async_only
class Lockable(Generic[T]):
    """A grant that is held by a `with` block, or from `acquire` to `release`.

    When the grant is lost, its block is cancelled, each later write from the block raises, and the `with` statement
    raises `LockLost`. `coord_client._runtime.blocks` has the exact rule.

    Tasks and threads may share the object, and then wait for each other. A task or thread that already holds the grant
    through the same client, with any object, gets `RuntimeError`.
    """

    def __init__(
        self,
        client: BaseClient,
        path: str,
        kind: Kind,
        make_held: Callable[[Claim], T],
        *,
        name: str | None,
        timeout: float | None,
        margin: float,
        permits: int = 1,
        is_shared: bool = False,
    ) -> None:
        """`permits`: number of holders at a time. `is_shared`: whether any number of tasks can hold one permit each."""
        validate_path(path)
        self.path = path
        """Path of the lock."""
        self.name = name if name is not None else client.name
        """Name of this client, as other clients see it."""
        self.timeout = timeout
        """Seconds to wait for the grant; 0: take it only if it is free; None: no limit."""
        self.margin = margin
        """Seconds before the deadline at which the block is cancelled."""
        self._client = client
        self._kind = kind
        self._make_held = make_held
        self._permits = permits
        self._entries: list[_Entry[T]] = []
        self._free = anyio.Semaphore(sys.maxsize if is_shared else permits, fast_acquire=True)
        """Limits the holders of this object. A holder that has lost the grant counts until it has released it."""

    async def acquire(self, *, timeout: float | None = None) -> T:
        """Acquire the grant without a scope, and hold it until any task or thread calls `release`.

        Returns a `Held`. A loss interrupts nothing and refuses no write: use `check()` and `fence()` of the result.

        `timeout`: seconds to wait. None uses the object's timeout, and `math.inf` waits without a limit. With 0, the
        call waits for no other holder. After the timeout, it waits at most 1 s for the server's last answer.

        Raises `WaitTimeout` if another holder has the grant until the timeout, and `OperationTimeout` if no server
        answers. Our znode is then deleted. If the session expires, the wait continues in the next session.
        """
        return (await self._acquire(self.timeout if timeout is None else timeout)).held

    async def release(self, held: T | None = None) -> None:
        """Release the grant after `acquire`, and delete our znode. Raises `LockLost` if the grant was lost before.

        `held`: the result of `acquire`. It is needed only if other tasks or threads hold several permits through this
        object. Raises `RuntimeError` if there is nothing to release. But with `held`, the call does nothing if
        the grant was released before, for example by `held.release()` or `resign()`.
        """
        entries = [each for each in self._entries if each.block is None and (held is None or each.held is held)]
        if held is None or any(each.held is held for each in self._entries):
            await entry_to_leave(entries, current_holder(), self.path).claim.release()

    @takes_work
    async def run(self, work: Callable[[T], Awaitable[R]]) -> R:
        """Acquire the grant, call `work` with it, and start again whenever the grant ends. Return the result of `work`.

        `work` runs in a task of its own. It is stopped like a `with` block if the grant is lost. A cancellation of this
        call is a planned stop (see `Held.should_stop`), and is raised when `work` has ended.

        The call continues through connection loss and session expiry. It also starts again if `work` raises these
        errors, `OperationTimeout`, or `LockLost` of any grant. So `work` must be able to start again at any point, even
        after it has returned just when the grant was lost.

        Work that uses `should_stop`, and returns None after `resign` or `release`, also starts again.

        Any other error of `work` is raised after the release. Raises `WaitTimeout` and `ClientClosed`.
        """
        require_async(self.path, work)
        require_free_permit(
            self._client, self.path, OwnContender(self._client, self.path, self._kind, self.name), self._permits
        )
        return await in_foreground(self._client, self.path, partial(self._compete, work))

    @takes_work
    def running(self, work: Callable[[T], Awaitable[object]]) -> AbstractAsyncContextManager[None]:
        """`async with election.running(work): …`: call `run` with `work` in the background, until `work` returns.

        The scope begins at once, also without a connection. If `work` raises an error, the error is logged, and this
        client competes again after a pause. The end of the scope is a planned stop: it waits for `work`, and releases
        the grant.
        """
        require_async(self.path, work)
        return in_background(self._client, self.path, partial(self._compete, work))

    async def __aenter__(self) -> T:
        """Acquire the grant for the block. Raises the errors of `acquire`."""
        entry = await self._acquire(self.timeout)
        entry.block = entry.claim.block()
        await entry.block.__aenter__()
        return entry.held

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        entry = entry_to_leave([each for each in self._entries if each.block is not None], current_holder(), self.path)
        assert entry.block is not None
        return await entry.block.__aexit__(kind, error, trace)

    async def _compete(self, work: Callable[[T], Awaitable[R]], runner: Runner) -> R:
        while True:
            try:
                if (result := await runner.call(lambda: self, work)) is not None:
                    return result.value
            except Exception as error:
                if not await runner.pause_after_loss(error):
                    raise

    async def _acquire(self, timeout: float | None) -> _Entry[T]:
        end = anyio.current_time() + seconds_of(timeout)
        node = OwnContender(self._client, self.path, self._kind, self.name)
        claim = Claim(self._client, self.path, node, margin=self.margin, permits=self._permits)
        try:
            with asking(timeout, self.path) as until:
                if await self._win(claim, until):
                    claim.begin()
                    entry = _Entry(claim.holder, claim, self._make_held(claim))
                    self._entries.append(entry)
                    claim.at_end.callback(self._entries.remove, entry)
                    return entry
            reason = await self._describe_holder(node, max(end, anyio.current_time() + NAMING_TIMEOUT))
            raise WaitTimeout(f"{self.path}: not acquired within {timeout:g} s: {reason}")
        except BaseException:
            with anyio.CancelScope(deadline=end):  # the timeout also applies to the clean-up
                await claim.leave()
            raise

    async def _win(self, claim: Claim, until: float) -> bool:
        session = self._client.session
        with session.states.until_closed():
            if (queued := session.lifetime.starting_release) is not None:
                await queued.wait()  # otherwise our new znode would wait behind our own released znode
            with anyio.CancelScope(deadline=until if self._free.value == 0 else inf) as behind_own_holder:
                await self._free.acquire()
        if behind_own_holder.cancelled_caught:
            await session.require_answer(self.path)
            return False
        claim.at_end.callback(self._free.release)
        with contending_for(claim.lock):
            return await claim.node.wait_for_turn(until=until)

    async def _describe_holder(self, ours: OwnContender, deadline: float) -> str:
        """Return the reason for a timeout."""
        with anyio.CancelScope(deadline=deadline), suppress(CoordError):
            holder = await first_contender(self._client, self.path)
            if holder is not None and holder.znode != ours.path:
                return f"held by {holder.name!r}"
            if self._entries:
                return f"{self.name!r} has lost it, but has not released this object yet"
            return "it has no other holder now"
        return "it has another holder, whose name the server did not report in time"
