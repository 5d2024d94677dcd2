"""The copies of znodes that a client keeps in memory: its replicas and configurations.

A grant arrives with one reply or event. A copy first gets an event, and then asks for the change. So a new holder would
not see the last writes of the previous holder, unless its block waits for the copies.

The wait costs nothing for a copy whose watch has not fired, because a server sends the event of a change before any
later grant.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, Protocol

import anyio

from coord_client._runtime.logs import log

SLOW_COPY: Final = 1.0  # seconds after which the log names the copy that delays a grant; far more than a round trip


class Copy(Protocol):
    """A replica or a configuration."""

    def is_behind(self, zxid: int) -> bool:
        """Return whether the copy must catch up, because it may lack a write up to `zxid`."""

    async def catch_up(self, zxid: int) -> None:
        """Wait until the copy shows all writes up to `zxid`, or has stopped being live because a server refuses it.

        Raises the errors of a connection.
        """


class Copies:
    """The open copies of one client."""

    def __init__(self) -> None:
        self._paths: dict[Copy, str] = {}

    @contextmanager
    def including(self, copy: Copy, path: str) -> Iterator[None]:
        """Let the client's grants wait for the copy of `path`, within the `with` block."""
        self._paths[copy] = path
        try:
            yield
        finally:
            del self._paths[copy]

    async def catch_up(self, zxid: int, grant: str) -> None:
        """Call `Copy.catch_up` of each copy that is behind. `grant` is the path of the grant that waits."""
        for copy, path in list(self._paths.items()):
            if copy.is_behind(zxid):
                with anyio.move_on_after(SLOW_COPY):
                    await copy.catch_up(zxid)
                    continue
                log.warning("%s: the work waits until the copy of %s in memory has caught up", grant, path)
                await copy.catch_up(zxid)
