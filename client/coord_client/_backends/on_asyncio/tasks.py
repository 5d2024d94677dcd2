"""asyncio's own cancellation, which no cancel scope shows and no shield stops. Code on trio may call these too."""

import asyncio
from collections.abc import Callable

import anyio

from coord_client._runtime.event_loop import running_trio


def is_cancelled_by_asyncio() -> bool:
    """Return whether the running task handles a cancellation by asyncio."""
    if running_trio() is not None:
        return False
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0


def withdraw_cancellation_by_asyncio() -> bool:
    """Let the running task continue after a cancellation by asyncio. Return False if asyncio has not cancelled it."""
    if not is_cancelled_by_asyncio():
        return False
    task = asyncio.current_task()
    assert task is not None
    while task.uncancel():
        pass
    return True


async def sleep_uncancelled(seconds: float) -> None:
    """Sleep in a task that must outlast `asyncio.run`, which cancels all tasks, and then waits for threads."""
    try:
        await anyio.sleep(seconds)
    except asyncio.CancelledError:
        withdraw_cancellation_by_asyncio()


def report_cancellations(report: Callable[[BaseException], object]) -> None:
    """Call `report` with each cancellation that ends one of the current tasks. Unlike trio, `TaskGroup` drops them."""

    def on_done(task: asyncio.Task[object]) -> None:
        if task.cancelled():
            try:
                task.result()
            except asyncio.CancelledError as cancellation:
                report(cancellation)

    if running_trio() is None:
        for task in asyncio.all_tasks():
            task.add_done_callback(on_done)
