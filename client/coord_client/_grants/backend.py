"""`Backend`: what grants need from an event loop beyond anyio. `coord_client._backends` implements it."""

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import AbstractContextManager
from typing import Any, Protocol

from coord_client._grants.block import Block
from coord_client._grants.grant import GrantState
from coord_client._runtime.clock import Clock


class Backend(Protocol):
    """The event loop of one client."""

    clock: Clock

    def find_effective_deadline(self) -> float:
        """Return the time at which the running task is cancelled; -inf if it already is."""

    def new_shield(self, deadline: float) -> AbstractContextManager[object]:
        """Return a cancel scope that holds off the cancellations around it, and silently ends at `deadline`."""

    def open_block(self, grant: GrantState, *, tracks_work: bool = True) -> Block:
        """Make the running task's code a block of `grant`. Without `tracks_work`, only that task belongs to it."""

    async def call_work[A, T](self, work: Callable[[A], Awaitable[T]], argument: A) -> T:
        """Call a function of the application, so that nothing that it does to its task harms the caller."""

    def call_in_task(self, function: Callable[[], object]) -> None:
        """Call `function` at a place where it may start tasks, even if the caller is a timer."""

    def wrap_for_signal_handler[A](self, function: Callable[[A], object]) -> Callable[[A], object]:
        """Return a function that a signal handler may call. It runs `function` in a task of the event loop."""

    def find_waiting_tasks(self) -> Sequence[object]:
        """Return the tasks that wait for the result of the running task, the nearest first."""

    def start_top_task(self, run: Callable[[], Coroutine[Any, Any, None]], on_skipped: Callable[[], object]) -> None:
        """Start the client's top-level task outside all cancel scopes. Call `on_skipped` if it may not have run."""

    def are_all_tasks_cancelled(self) -> bool:
        """Return whether even the top-level task is cancelled, as at the end of `asyncio.run`."""

    async def check_private_facts(self) -> None:
        """Log each protection that this release of the event loop's library breaks."""
