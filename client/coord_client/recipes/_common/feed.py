"""A stream of items for several readers, each with its own queue."""

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import Generic, TypeVar

from coord_client._operations.base_client import BaseClient
from coord_client._runtime.event_loop import Mailbox
from coord_protocol.arguments import require_type
from coord_protocol.errors import WatchOverflow

T = TypeVar("T")


class Feed(Generic[T]):
    """Send each item to all current readers.

    `keeps_all`: a reader must not miss items, so a reader that falls too far behind gets `WatchOverflow`. Otherwise
    only the newest item is kept for a slow reader.
    """

    def __init__(self, client: BaseClient, name: str, *, keeps_all: bool) -> None:
        self._client = client
        self._name = name
        self._keeps_all = keeps_all
        self._boxes: list[Mailbox[T]] = []

    def publish(self, item: T) -> None:
        """Send `item` to all readers."""
        for box in self._boxes:
            if not self._keeps_all:
                box.put_over_oldest(item)
            elif not box.put(item):
                box.close(
                    WatchOverflow(
                        f"{self._name}: more than {box.size} unread changes; read the current state, then follow the "
                        "changes again"
                    )
                )

    @asynccontextmanager
    async def open(self, first: Iterable[T], size: int = 1) -> AsyncIterator[Mailbox[T]]:
        """Open a reader. The reader receives `first`, then all new items. Up to `size` new items may be queued."""
        beginning = list(first)
        require_type("size", size, int)
        box: Mailbox[T] = Mailbox(size + len(beginning) if self._keeps_all else 1)
        for item in beginning:
            box.put_over_oldest(item)
        if self._client.session.is_closed:
            box.close()
        self._boxes.append(box)
        try:
            yield box
        finally:
            self._boxes.remove(box)
            box.leave()

    def close(self) -> None:
        """Close the stream: readers receive what is queued for them, and then end."""
        for box in self._boxes:
            box.close()
