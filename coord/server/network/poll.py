"""A set of file descriptors that are waited for together."""

from typing import Protocol

from coord.platform.poll import READ, WRITE, HasFileno, open_poller, wait_until_ready


class PollSource[T](Protocol):
    """The object that a `Poll` calls when a descriptor is ready."""

    def on_readable(self, batch: T) -> int:
        """Read the available input into `batch`. Return the cost of this work for the turn, in bytes."""
        ...

    def on_writable(self) -> int:
        """Send waiting output. Return the cost of this work for the turn, in bytes."""
        ...


class Poll[T]:
    """A set of descriptors with their sources. Its `poller` may be part of another set.

    The `selectors` module is not used because it creates an object for each event, which is too slow with hundreds of
    clients per turn.
    """

    def __init__(self) -> None:
        self.poller = open_poller()
        self._sources: dict[int, PollSource[T]] = {}
        self._postponed: list[tuple[int, int]] = []
        """Ready descriptors, with their events, that the last `dispatch` did not handle."""

    def close(self) -> None:
        self.poller.close()

    def add(self, what: HasFileno, source: PollSource[T]) -> None:
        """Call `source` whenever there is something to read."""
        self.poller.register(what, READ)
        self._sources[what.fileno()] = source

    def want(self, what: HasFileno, read: bool, write: bool) -> None:
        """Set whether the descriptor's source is called for reading, and for writing. After an error of the descriptor,
        `on_readable` is called in any case."""
        self.poller.modify(what, (READ if read else 0) | (WRITE if write else 0))

    def remove(self, what: HasFileno) -> None:
        """Remove a descriptor. The caller must do so before it closes the descriptor."""
        del self._sources[what.fileno()]
        self.poller.unregister(what)

    async def wait(self) -> None:
        """Wait in trio until a descriptor is ready. May return earlier."""
        await wait_until_ready(self.poller)

    def dispatch(self, batch: T, wait: float, limit: float) -> int:
        """Wait up to `wait` seconds for ready sources, and call them until `limit` bytes are handled.

        Return the number of handled bytes. Sources that were not called because of the limit are called first in the
        next call. Otherwise a few busy sources could block all others, because the kernel reports them in the same
        order each time.
        """
        taken = 0
        sources = self._sources
        if self._postponed:
            ready = iter(self._postponed)
            self._postponed = []
        else:
            ready = iter(self.poller.poll(wait))

        for file, events in ready:
            source = sources.get(file)
            if source is None:
                continue  # removed by another source in this call
            if events & WRITE:
                taken += source.on_writable()
            if events & ~WRITE:  # errors and the end of the stream are reported by reading
                taken += source.on_readable(batch)
            if taken > limit:
                self._postponed = list(ready)
                break
        return taken
