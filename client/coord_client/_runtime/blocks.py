"""The `with` block of a grant, such as a lock or a lease, and what stops it when the grant is lost.

The rule has two parts. When a grant is lost, its block is cancelled: by a cancel scope on trio, repeatedly on asyncio
(`coord_client._runtime.cancellation`), and at each blocking call of a client in a thread. From then on, each write
through a client from that block raises, also in tasks and threads that have inherited the block's context variables,
and the `with` statement raises `LockLost`.

Cancellation alone would not be enough: code can shield or swallow a cancellation, and asyncio does not cancel the tasks
and threads that a block has started. So a context variable lists the blocks around the running code, and `Session.call`
reads that variable for each write. The blocks are checked once more whenever the write leaves a connection's
queue. A write that has left that queue is stopped only by a fence. A background task that writes for a caller follows
the rule through `on_behalf_of`.

In a planned stop, the grant is still valid, so the block may write (`coord_client._runtime.life_cycle`).

A task or thread that has inherited a lost block may enter a block of the same lock, and can then write again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import Context, ContextVar, Token
from typing import Final, NoReturn, Protocol, TypeVar

import anyio
import anyio.lowlevel

from coord_client._runtime.event_loop import current_task, is_cancelled_by_asyncio
from coord_client._runtime.platform import call_in_forked_children
from coord_client._runtime.validity import ScopeEnded, ValidityScope
from coord_protocol.errors import CoordError

LONGEST_CLEAN_UP: Final = 1.0  # seconds that a caller waits for a clean-up; then it continues in the background
SHORTEST_CLEAN_UP: Final = 0.1  # the same for a caller that is cancelled, or whose timeout has passed

_blocks: ContextVar[tuple[Block, ...]] = ContextVar("coord_client._runtime.blocks", default=())
"""The blocks around the running code, the outermost first."""

_thread: ContextVar[object] = ContextVar("coord_client.thread", default=None)
"""Identity of the thread for which the running task makes a call of `coord_client.sync`. Within `on_behalf_of`, the
task itself. None in other tasks."""

T = TypeVar("T")


class Block:
    """Context manager that marks the current context, and its later copies, as being inside of a grant's block."""

    def __init__(self, validity: ValidityScope, lock: str | None) -> None:
        self.validity = validity
        self.lock = lock
        """Path under which clients compete for the grant; None for other grants, such as leases."""
        self.holder = current_holder()
        self._token: Token[tuple[Block, ...]] | None = None
        """Token of the entry; None while the block is not entered."""
        self._ended_before_exit: str | None = None

    @property
    def ended(self) -> str | None:
        """Reason why writes from this block are refused, or None.

        Tasks and threads that the block has started may run longer than the block. Their writes stay refused if the
        grant has ended inside of the block.
        """
        return self._ended_before_exit if self._token is None else self.validity.ended

    def is_around(self, context: Context) -> bool:
        """Return whether `context` belongs to a task of the application inside of this block."""
        return self in context.get(_blocks, ()) and context.get(_thread) is None

    def __enter__(self) -> None:
        outer = [block for block in _blocks.get() if block._token is not None or block.ended is not None]
        self._token = _blocks.set((*outer, self))

    def __exit__(self, *error: object) -> None:
        assert self._token is not None, "only an entered block can be left"
        around = _blocks.get()
        try:
            _blocks.reset(self._token)
        except ValueError:
            # Another context has entered the block, and cannot be changed from here. That context may belong to a
            # thread of a pool, whose later work must not be refused.
            pass
        else:
            self._ended_before_exit = self.validity.ended
        self._token = None
        _blocks.set(tuple(block for block in around if block is not self))  # blocks may be left in any order


@contextmanager
def guarded(validity: ValidityScope, lock: str | None = None) -> Iterator[None]:
    """Run a block under a grant, by the rule of this module. The exit swallows the cancellation, or `ScopeEnded`.

    It also swallows an exception group that only reports the end of this grant. An `asyncio.TaskGroup` raises such
    a group if its tasks try to write before the cancellation has reached them.

    Raises the grant's error if the grant has ended already, as it may have after a pause of this process.
    """
    validity.check()
    block = Block(validity, lock)
    try:
        with block, validity.cancelling(block.is_around):
            yield
    except ScopeEnded as error:
        if error.validity is not validity:
            raise
    except BaseExceptionGroup as group:
        # Before Python 3.13, `split` refuses a bound method.
        _, others = group.split(lambda error: validity.is_reported_by(error))  # noqa: PLW0108
        if others is not None:
            raise


def current_blocks() -> tuple[Block, ...]:
    """Return the blocks around the running code, the outermost first."""
    return _blocks.get()


def inherited_blocks(lock: str) -> list[Block]:
    """Return the blocks of `lock` that the current task or thread has inherited, and has not entered itself."""
    return [block for block in _blocks.get() if block.lock == lock and block.holder is not current_holder()]


def forget_blocks(blocks: Sequence[Block]) -> None:
    """Remove blocks from the current context."""
    _blocks.set(tuple(block for block in _blocks.get() if block not in blocks))


@contextmanager
def contending_for(lock: str) -> Iterator[None]:
    """Let a task that a block of `lock` has started compete for that lock, also after the block has lost it."""
    around = _blocks.get()
    forget_blocks(inherited_blocks(lock))
    try:
        yield
    finally:
        _blocks.set(around)


def ended_block() -> Block | None:
    """Return a block around the running code whose grant has ended, or None if the code may write."""
    for block in _blocks.get():
        if block.ended is not None:
            return block
    return None


async def refuse_write(block: Block) -> NoReturn:
    """Raise a pending cancellation, or else the error of the block's grant."""
    await anyio.lowlevel.checkpoint()
    raise lost_grant(block)


def lost_grant(block: Block) -> CoordError:
    """Return the error for a write from a block whose grant has ended."""
    validity = block.validity
    error = validity.error_class(f"{validity.subject}: {block.ended}; writes from its `with` block are refused")
    error.definite = False  # the caller's operation may have sent other requests
    return error


@contextmanager
def outside_of_blocks() -> Iterator[None]:
    """Exempt the client's own work from the rule: its clean-up, and the background tasks that it starts."""
    blocks, thread = _blocks.set(()), _thread.set(None)
    try:
        yield
    finally:
        _blocks.reset(blocks)
        _thread.reset(thread)


async def on_behalf_of(blocks: tuple[Block, ...], work: Callable[[], Awaitable[T]]) -> T:
    """Run `work` in a background task of the client, and refuse its writes when a grant of `blocks` has ended."""
    with outside_of_blocks():  # its exit restores both variables
        act_for_thread(current_task(), blocks)
        return await work()


@contextmanager
def cleaning_up() -> Iterator[None]:
    """Run a clean-up, also if the caller is cancelled or has lost a grant. Give up when the caller's time is over.

    The caller must continue an unfinished clean-up in the background. It does so in a `finally` clause, because no
    shield stops a cancellation by asyncio.
    """
    seconds = 0.0 if is_cancelled_by_asyncio() else anyio.current_effective_deadline() - anyio.current_time()
    with outside_of_blocks(), anyio.move_on_after(min(max(seconds, SHORTEST_CLEAN_UP), LONGEST_CLEAN_UP), shield=True):
        yield


def act_for_thread(thread: object, blocks: tuple[Block, ...]) -> None:
    """Let the current task make a call for a thread, which is inside of `blocks`."""
    _thread.set(thread)
    _blocks.set(blocks)


def act_inside_of(blocks: tuple[Block, ...]) -> None:
    """Let the current task be inside of `blocks`, as a holder of its own."""
    act_for_thread(None, blocks)


def current_holder() -> object:
    """Return the identity of the current task, or of the thread for which the task acts."""
    return _thread.get() or current_task()


class Entered(Protocol):
    """One entry into an object that several tasks or threads share."""

    holder: object
    """Task or thread that has made the entry."""


E = TypeVar("E", bound=Entered)


def entry_to_leave(entries: Sequence[E], holder: object, subject: str) -> E:
    """Return the latest entry of `holder`, or else the only entry. Raises `RuntimeError`."""
    for entry in reversed(entries):
        if entry.holder is holder:
            return entry
    if len(entries) == 1:
        return entries[0]
    if not entries:
        raise RuntimeError(f"{subject} has no matching `acquire`: pair `acquire` with `release`, or use `with`")
    raise RuntimeError(
        f"{subject} is held by {len(entries)} other tasks or threads, so it is unclear which of them is meant; "
        "pass the result of `acquire` to `release`, or use one object for each holder"
    )


def _after_fork_in_child() -> None:
    """The grants belong to the parent process. A child process would never see that they are renewed."""
    _blocks.set(())


call_in_forked_children(_after_fork_in_child)
