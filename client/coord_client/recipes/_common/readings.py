"""Concurrent reads of many znodes, with a limit. Reads of the same znode run one after the other.

If a read is requested while another read of the same path is in progress, the new read starts after the current read
has ended: only a read that starts after a watch event is sure to include the change. At most one read per path waits to
start.

A *load* is a set of reads that must be done before the cache is up to date.
"""

from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Iterator

from anyio.abc import TaskGroup

from coord_client._runtime.event_loop import new_event


class ReadOutcome:
    """The result of a read, for several waiting tasks."""

    def __init__(self) -> None:
        self._is_done = new_event()
        self._failure: Exception | None = None

    async def wait(self) -> None:
        """Wait until the read is done. Raises the read's error if it has failed."""
        await self._is_done.wait()
        if self._failure is not None:
            raise self._failure

    def set(self, failure: Exception | None) -> None:
        """Set the result and wake the waiting tasks."""
        self._failure = failure
        self._is_done.set()


class Reading:
    """A read that is requested or in progress."""

    __slots__ = ("_outcome", "is_deep", "is_part_of_load")

    def __init__(self) -> None:
        self.is_deep = False
        """Whether to read all descendants of the path as well."""
        self.is_part_of_load = False
        """Whether the owner is up to date only after this read. A deep read is always part of a load."""
        self._outcome: ReadOutcome | None = None

    def outcome(self) -> ReadOutcome:
        """Return an object to wait for the end of this read."""
        if self._outcome is None:
            self._outcome = ReadOutcome()
        return self._outcome

    def finish(self, failure: Exception | None = None) -> None:
        """Notify the tasks that wait for this read."""
        if self._outcome is not None:
            self._outcome.set(failure)
            self._outcome = None


class ReadPool:
    """Runs the requested reads, at most `limit` at a time; see the module docstring.

    `read` reads one path. It must not raise, and must return only when the read is done. `on_loaded` is called when
    the last read of a load is done.
    """

    def __init__(
        self,
        tasks: TaskGroup,
        read: Callable[[str, Reading], Awaitable[None]],
        on_loaded: Callable[[], None],
        limit: int,
    ) -> None:
        self._tasks = tasks
        self._read = read
        self._on_loaded = on_loaded
        self._limit = limit
        self._workers = 0
        self._waiting: OrderedDict[str, Reading] = OrderedDict()
        self._in_progress: dict[str, Reading] = {}
        self._again: dict[str, Reading] = {}
        """Reads to start when the current read of the same path is done."""
        self._loading = 0
        """Number of the reads of a load that are requested or in progress."""

    def request(self, path: str, *, is_deep: bool = False) -> Reading:
        """Request a read of `path` that starts after this call, and return that read."""
        queue = self._again if path in self._in_progress else self._waiting
        reading = queue.get(path)
        if reading is None:
            reading = queue[path] = Reading()
        if is_deep:
            reading.is_deep = True
            self._add_to_load(reading)
        if self._waiting and self._workers < self._limit:
            self._workers += 1
            self._tasks.start_soon(self._work)
        return reading

    def load(self, paths: Iterable[str]) -> None:
        """Request reads of `paths`. They form a load, together with all other reads that are not done yet."""
        for path in paths:
            self.request(path)
        for reading in self._all():
            self._add_to_load(reading)

    def _add_to_load(self, reading: Reading) -> None:
        if not reading.is_part_of_load:
            reading.is_part_of_load = True
            self._loading += 1

    def _all(self) -> Iterator[Reading]:
        for readings in (self._waiting, self._in_progress, self._again):
            yield from readings.values()

    async def _work(self) -> None:
        while self._waiting:
            path, reading = self._waiting.popitem(last=False)
            self._in_progress[path] = reading
            await self._read(path, reading)
            del self._in_progress[path]
            if path in self._again:
                self._waiting[path] = self._again.pop(path)
            reading.finish()
            if reading.is_part_of_load:
                self._loading -= 1
                if not self._loading:
                    self._on_loaded()
        self._workers -= 1

    def fail(self, failure: Exception) -> None:
        """Report `failure` to all tasks that wait for a read. The requested reads stay requested."""
        for reading in self._all():
            reading.finish(failure)
