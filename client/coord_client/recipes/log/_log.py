"""The public class of the replicated log. `coord_client.recipes.log` describes its guarantees."""

from contextlib import suppress
from functools import partial

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Check, Delete, Op, Set, fencing
from coord_client._runtime.timeouts import within
from coord_client.recipes._common.recovery import read_current
from coord_client.recipes.log._appender import Appender
from coord_client.recipes.log._layout import Layout
from coord_client.recipes.log._reader import LogReader, read_first
from coord_protocol.arguments import require_type
from coord_protocol.errors import BadVersion, LocalProtocolError, OperationTimeout

DELETED_ENTRIES = 500
"""Entries that one transaction of a truncation deletes."""


class Log:
    """A sequence of entries that all clients see in the same order; see `coord_client.recipes.log`.

    `client` is an open client, and `path` is the log's znode. Any number of tasks may use one object. Keep the object
    for further appends: its first append takes four more reads.
    """

    def __init__(self, client: BaseClient, path: str) -> None:
        self.path = path
        self._client = client
        self._layout = Layout(path)
        self._appender = Appender(client, self._layout)

    async def append(
        self, data: bytes, *, after: int | None = None, fence: Check | None = None, timeout: float | None = None
    ) -> int:
        """Append `data` exactly once, and return its position. The first append creates the log and its parents.

        `after`: append only if this is the log's last position (0 for an empty log). Raises `AppendConflict` otherwise.
        `fence`: append only while a lock is held; pass `held.fence()`. Raises `LockLost` otherwise.

        The call continues through lost connections. If its outcome is unknown, it raises `SessionExpired` or
        `ConnectTimeout`, or `OperationTimeout` after `timeout` seconds. The entry is then appended once or not at all.
        Raises `RequestTooLarge` if the entry does not fit into a request, whose limit is 1 MiB by default.
        Raises `ClusterReset` if the cluster is restored or replaced during the call.
        """
        require_type("data", data, bytes)
        require_type("fence", fence, Check, optional=True)
        if after is not None:
            self._require_position("after", after, lowest=0)
        with within(timeout), self._client.session.lineage.pinned(self.path):
            return await self._current_appender().append(data, after, fence)
        raise OperationTimeout(f"{self.path}: no reply to an append in {timeout:g} s; the log may have the entry")

    def follow(self, position: int = 1) -> LogReader:
        """Iterate over the entries from `position` on, and wait for new ones: `async for entry in log.follow(): …`.

        The log need not exist yet. The iteration raises `LogTruncated` if its next entry was deleted.
        """
        self._require_position("position", position, lowest=1)
        return LogReader(self._client, self._layout, position)

    async def first(self) -> int:
        """Return the position of the oldest entry that is kept; `last() + 1` if the log has no entries."""
        return (await read_current(self._client, self.path, partial(read_first, self._client, self.path)))[0]

    async def last(self) -> int:
        """Return the position of the newest entry, counting every append that has returned in any process.

        The result is 0 before the first append. A truncation does not change it.
        """
        return await read_current(self._client, self.path, lambda: self._current_appender().read_last())

    async def truncate(self, before: int, *, fence: Check | None = None) -> None:
        """Delete the entries before a position. The other entries keep their positions. `fence`: see `Held.fence`.

        Raises `LocalProtocolError` if `before` is higher than `last() + 1`. If the call fails or is cancelled, it may
        have deleted some of the oldest entries, and can be repeated.
        """
        self._require_position("before", before, lowest=1)
        if before > (last := await self.last()) + 1:
            raise LocalProtocolError(f"{self.path}: cannot truncate before {before}, because the log ends at {last}")
        while True:
            first, version = await read_first(self._client, self.path)
            if first >= before:
                return
            kept = min(before, first + DELETED_ENTRIES)
            deletions = [Delete(self._layout.entry_at(position)) for position in range(first, kept)]
            operations: list[Op] = [Set(self.path, b"%d" % kept, version), *deletions, *fencing(fence)]
            with suppress(BadVersion):  # another client has truncated the log
                await self._client.transaction(*operations)

    def _current_appender(self) -> Appender:
        if self._appender.lineage.is_lost:
            self._appender = Appender(self._client, self._layout)
        return self._appender

    def _require_position(self, name: str, position: int, *, lowest: int) -> None:
        require_type(name, position, int)
        if position < lowest:
            raise LocalProtocolError(f"{self.path}: {name} is {position}, but the first entry of a log has position 1")
