"""The local caches of a client: the replicas and configurations that it keeps in memory.

A grant arrives with a single reply or event, whereas a cache first gets an event and then has to ask for the change. A
new holder would therefore miss the last writes of the previous holder if its block did not wait for the caches.

The wait costs nothing for a cache whose watch has not fired, because a server sends the event of a change before any
later grant.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, Protocol

import anyio

from coord_client._runtime.logs import log

WARN_AFTER: Final = 1.0  # seconds until the log names a cache that delays a grant; far more than a round trip


class LocalCache(Protocol):
    """A replica or a configuration."""

    def is_behind(self, zxid: int) -> bool:
        """Return whether the cache must catch up, because it may lack a write up to `zxid`."""

    async def catch_up(self, zxid: int) -> None:
        """Wait until the cache shows all writes up to `zxid`, or is no longer live because a server refuses it.

        Raises the errors of a connection.
        """


class LocalCaches:
    """The open local caches of one client."""

    def __init__(self) -> None:
        self._paths: dict[LocalCache, str] = {}

    @contextmanager
    def register(self, cache: LocalCache, path: str) -> Iterator[None]:
        """Make the client's grants wait for the cache of `path`, for the duration of the `with` block."""
        self._paths[cache] = path
        try:
            yield
        finally:
            del self._paths[cache]

    async def catch_up(self, zxid: int, grant_path: str) -> None:
        """Wait until each cache shows all writes up to `zxid`. `grant_path` names the waiting grant in the log."""
        for cache, path in list(self._paths.items()):
            if not cache.is_behind(zxid):
                continue
            with anyio.move_on_after(WARN_AFTER):
                await cache.catch_up(zxid)
                continue  # in time, so skip the warning
            log.warning("%s: the work waits until the local cache of %s has caught up", grant_path, path)
            await cache.catch_up(zxid)
