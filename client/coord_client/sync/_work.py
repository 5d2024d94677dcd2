"""Run a plain function of the application in its own thread, where the async API expects an async function.

The thread is inside of the grant's block, as if it had entered a `with` (`coord_client.sync._scope`). The grant is not
released until the function has ended.
"""

import inspect
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from typing import Any

import anyio

from coord_client._runtime.blocks import Block, current_blocks
from coord_client._runtime.event_loop import Event, new_event
from coord_client.sync._portal import Portal, ScopeEnded
from coord_protocol.arguments import wrong_type


def in_thread(work: Any, portal: Portal, to_facade: Callable[[Any, Portal], Any]) -> Callable[[Any], Awaitable[Any]]:
    """Return an async function that calls `work` with the facade of its argument, in a new thread."""
    if not callable(work) or inspect.iscoroutinefunction(work):
        raise wrong_type("work", work, "a plain function; for an `async def` function, use coord_client")

    async def run(grant: Any) -> Any:
        held = current_blocks()[-1]
        block, outcome, ended = Block(held.validity, held.lock), Future[Any](), new_event()

        def main() -> None:
            try:
                with block:
                    outcome.set_result(work(to_facade(grant, portal)))
            except BaseException as error:
                outcome.set_exception(error)
            if portal.is_usable:
                portal.loop.post(ended.set)

        portal.blocks.add(block)
        try:
            threading.Thread(target=main, name=f"coord_client.sync {grant.path}", daemon=True).start()
            cancelled = await _wait_for_thread(ended, block, portal)
        finally:
            portal.blocks.remove(block)
        error = outcome.exception()
        has_stopped = error is not None and (isinstance(error, ScopeEnded) or held.validity.is_reported_by(error))
        if cancelled is not None and (error is None or has_stopped):
            raise cancelled
        if has_stopped:
            await anyio.sleep_forever()  # the grant has ended, so its cancellation follows
        if error is not None and not isinstance(error, Exception):  # `SystemExit` would end the event loop
            raise RuntimeError(f"{grant.path}: the work has raised {error!r}") from error
        return outcome.result()

    return run


async def _wait_for_thread(ended: Event, block: Block, portal: Portal) -> BaseException | None:
    """Wait for `ended`. After a cancellation, tell the thread to stop, still wait, and return the cancellation."""
    cancelled: BaseException | None = None
    while True:
        try:
            with anyio.CancelScope(shield=cancelled is not None):
                await ended.wait()
            return cancelled
        except anyio.get_cancelled_exc_class() as error:
            cancelled = cancelled or error
            block.validity.give_up()
            portal.cancel_calls_of_ended_blocks()
