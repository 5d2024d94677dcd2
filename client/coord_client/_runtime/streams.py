"""The base class of all iterators whose steps wait."""

from typing import Self

from coord_client._runtime.timeouts import RequireAnswer, within
from coord_protocol.errors import WaitTimeout


class Stream[T]:
    """Delivers items that arrive over time, such as changes or states, to one reader.

        async for item in stream:
            print(item)

    No item is lost if a wait times out, or if async code cancels it.
    """

    _require_answer: RequireAnswer | None = None
    """None if the items do not come from a server."""
    _has_scope_ended = False
    """Whether the stream's scope has ended. A loop that begins later raises an error, as it would get no item."""

    async def next(self, timeout: float | None = None) -> T:
        """Wait for the next item, with an optional timeout.

        After a timeout, the stream stays usable and has lost no item.

        Arguments:

        - `timeout`: seconds to wait. The default, None, waits without a limit. If the stream has to read its items from
          the server, the timeout must be long enough for these reads. With 0, the reads get one second.

        Returns the item.

        Raises:

        - `WaitTimeout`: no item has arrived within `timeout`.
        - `OperationTimeout`: the items come from the cluster, the timeout has passed, and no server answers the sync
          that the call then sends. The call also sends this sync with a `timeout` of 0.
        - `RuntimeError`: the stream has ended.
        """
        try:
            with within(timeout):
                return await self.__anext__()
            return await self._after_timeout(timeout or 0)  # reached only if the timeout has ended the block above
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
        if self._has_scope_ended:
            raise RuntimeError("this stream has ended with its `with` block; iterate over it inside of the block")
        return self

    async def __anext__(self) -> T:
        raise NotImplementedError
