"""Lets tasks wait for a condition on shared state."""

from collections.abc import Callable

from coord_client._runtime.event_loop import new_event


class Signal:
    """A condition variable without a lock, for the tasks of one event loop."""

    def __init__(self) -> None:
        self._event = new_event()

    def notify(self) -> None:
        """Let all waiting tasks test their conditions again."""
        self._event.set()
        self._event = new_event()

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self._event.wait()
