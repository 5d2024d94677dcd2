"""The base class of all iterators whose steps wait, and a stream of the successive values of something that changes."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Generic, Self, TypeVar

from coord_client._runtime.timeouts import RequireAnswer, within
from coord_protocol.errors import WaitTimeout

T = TypeVar("T")


def stream_left() -> RuntimeError:
    """Return the error for a loop over a stream that begins after the stream's scope. It would end without an item."""
    return RuntimeError("this stream has ended with its `with` block; iterate over it inside of the block")


class Stream(Generic[T]):
    """Items that arrive over time, for one reader: `async for item in stream: …`. A cancelled step loses no item."""

    _require_answer: RequireAnswer | None = None
    """None if the items do not come from a server."""

    async def next(self, timeout: float | None = None) -> T:
        """Wait for the next item, and return it.

        Raises `WaitTimeout` after `timeout` seconds. If the items come from the cluster, the call first sends a sync,
        also with a timeout of 0, and raises `OperationTimeout` if no server answers it. The stream stays usable, and
        loses no item. A stream that reads its items from the server needs a timeout that is longer than these reads;
        with 0, they get one second.

        Raises `RuntimeError` if the stream has ended.
        """
        try:
            with within(timeout):
                return await self.__anext__()
            return await self._after_timeout(timeout or 0)
        except StopAsyncIteration:
            raise RuntimeError("this stream has ended with its `with` block or its client; open it again") from None

    async def _after_timeout(self, timeout: float) -> T:
        """Ask the server one last time, and return an item that has arrived meanwhile. Raises the timeout's error."""
        problem = f"the stream has delivered no item in {timeout:g} s"
        if self._require_answer is not None:
            await self._require_answer(problem)
            with within(0):
                if await self._has_item():
                    return await self.__anext__()
        raise WaitTimeout(problem)

    async def _has_item(self) -> bool:
        """Return whether the next step is known to have an item, without waiting for other clients."""
        return False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        raise NotImplementedError


Values = Callable[[], AsyncGenerator[T, None]]
"""Function that yields a value, and yields it again after each possible change."""


@asynccontextmanager
async def changes_of(values: Values[T], require_answer: RequireAnswer) -> AsyncIterator[Stream[T]]:
    """Yield a stream with the first of the `values`, and then with each value that differs from the previous value."""
    stream = _Changes(values, require_answer)
    try:
        yield stream
    finally:
        await stream.leave()


class _Changes(Stream[T]):
    def __init__(self, values: Values[T], require_answer: RequireAnswer) -> None:
        self._require_answer = require_answer
        self._values = values
        self._generator = values()
        self._latest: T | None = None
        self._has_begun = self._is_left = False

    async def leave(self) -> None:
        self._is_left = True
        await self._generator.aclose()

    def __aiter__(self) -> Self:
        if self._is_left:
            raise stream_left()
        return self

    async def __anext__(self) -> T:
        while True:
            try:
                value = await anext(self._generator)
            except BaseException as error:
                # An error or a cancellation ends the generator, but not the stream.
                if not isinstance(error, StopAsyncIteration) and not self._is_left:
                    self._generator = self._values()
                raise
            if value != self._latest or not self._has_begun:
                self._latest, self._has_begun = value, True
                return value
