"""Each call of an application's function gets a task of its own on asyncio.

The application may then treat `asyncio.current_task()` as its own: cancel it, await it, or leave `cancelling()` raised,
as the timeouts of some old libraries do. None of that reaches the loop of `run`, which makes the next call.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import ContextVar, copy_context
from typing import Any

from coord_client._backends.on_asyncio.loop_hooks import get_hooks
from coord_client._grants.context import current_holder, task_holders


async def call_in_own_task[A, T](work: Callable[[A], Awaitable[T]], argument: A) -> T:
    """Behave like `await work(argument)`: in its outcome, its cancellation, its context variables and its locks."""
    results: list[T] = []
    errors: list[BaseException] = []

    holder = current_holder()
    variables: dict[ContextVar[Any], object] = {}

    async def call() -> None:
        task_holders[asyncio.current_task()] = holder  # an eager task runs before its creator knows it
        before = copy_context()  # a task factory may have set variables, which belong to this task alone
        try:
            results.append(await work(argument))
        except BaseException as error:
            errors.append(error)  # asyncio would raise `SystemExit` out of the event loop
            if isinstance(error, asyncio.CancelledError | GeneratorExit):
                raise
        finally:
            changed = [item for item in copy_context().items() if before.get(item[0], before) is not item[1]]
            variables.update(changed)

    task = get_hooks(asyncio.get_running_loop()).create_task_for_block(call())
    try:
        await task
    except asyncio.CancelledError:
        if not results and not errors:  # otherwise the function's own outcome counts
            raise
    finally:
        task_holders.pop(task, None)

    for variable, value in variables.items():
        variable.set(value)
    if errors:
        raise errors.pop()
    return results.pop()
