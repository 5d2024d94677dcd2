"""Appends entries to a log. One transaction creates the sequential entry, and counts it in its segment's version."""

from functools import partial

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._operations.parents import Parent, commit_below
from coord_client._operations.transaction import Check, Create, Op, OpResult, Set, fencing
from coord_client._runtime.retry import RETRY_PAUSE, TEMPORARY, retry_forever
from coord_client.recipes._common.recovery import clean_up, read_current
from coord_client.recipes.log._layout import Layout, last_in, position_of, sequence_of, split_position
from coord_protocol.errors import AppendConflict, BadVersion, DataInconsistency, NoNode
from coord_protocol.records import Stat
from coord_protocol.requests import ANY_VERSION, CreateMode


class Appender:
    """The appends of one `Log` object, and its knowledge of the log's end, which is valid only in `lineage`."""

    def __init__(self, client: BaseClient, layout: Layout) -> None:
        self.lineage = client.session.lineage
        self._client = client
        self._layout = layout
        self._known_last: int | None = None
        """A position that the log has reached for certain; None before the first read."""
        self._checked_segment: int | None = None

    async def read_last(self) -> int:
        """Return the last position that the connected server knows."""
        while True:
            segment, _ = split_position((self._known_last or 0) + 1)
            last = last_in(segment, await self._client.exists(self._layout.segment(segment)))
            self._known_last = max(self._known_last or 0, last)
            if split_position(last + 1)[0] == segment:  # otherwise the segment is full
                return last

    async def append(self, data: bytes, after: int | None, fence: Check | None) -> int:
        """Append an entry, and return its position: see `Log.append`."""
        while True:
            last = self._known_last if after is None else after
            segment, count = split_position((await retry_forever(self.read_last) if last is None else last) + 1)
            try:
                sequence = await self._commit(segment, data, ANY_VERSION if after is None else count, fence)
            except TEMPORARY as error:
                if not error.definite:
                    raise
                await anyio.sleep(RETRY_PAUSE)
                continue
            except BadVersion:
                last = await retry_forever(partial(read_current, self._client, self._layout.path, self.read_last))
                if after is not None and last != after:
                    raise AppendConflict(self._layout.path, after, last) from None
                continue  # the log was shorter, but has now reached the expected position
            if (position := position_of(segment, sequence)) is not None:
                self._known_last = max(self._known_last or 0, position)
                return position
            # The segment was full, so the entry is void. The next attempt goes to a later segment.
            await clean_up(self._client, partial(self._client.delete, self._layout.entry(segment, sequence)))
            await retry_forever(self.read_last)

    async def _commit(self, segment: int, data: bytes, count: int, fence: Check | None) -> int:
        """Append to a segment that must have `count` entries, and return the entry's sequence number."""
        client, layout = self._client, self._layout
        await client.session.require_extensions(f"{layout.path}: a log needs coord's servers")
        if segment != self._checked_segment:
            await self._require_whole(segment)
        create = Create(layout.entry_prefix(segment), data, sequence=True)
        operations: list[Op] = [create, Set(layout.segment(segment), b"", count), *fencing(fence)]
        try:
            path, stat, *_ = await client.transaction(*operations)
        except NoNode:
            path, stat, *_ = await self._begin_segment(segment, operations)
        assert isinstance(stat, Stat), "the result of a Set is a Stat"
        if sequence_of(str(path)) != stat.version - 1:
            error = DataInconsistency(layout.path, "the log is damaged: a client has added or deleted znodes by hand")
            error.definite = False  # the entry was created
            raise error
        return sequence_of(str(path))

    async def _require_whole(self, segment: int) -> None:
        """Raise `DataInconsistency` unless a segment's version and the sequence numbers of its entries agree."""
        paths = self._layout.segment(segment), self._layout.entries(segment), self._layout.segment(segment)
        before, entries, after = [await self._client.exists(path) for path in paths]  # other clients may append
        creates = (entries.cversion + entries.num_children) % 2**32 // 2 if entries else 0
        if not (before.version if before else 0) <= creates <= (after.version if after else 0):
            raise DataInconsistency(paths[1], "the log is damaged; finish its import or its deletion")
        self._checked_segment = segment

    async def _begin_segment(self, segment: int, operations: list[Op]) -> list[OpResult]:
        """Apply the operations of an append together with the creation of their missing parents."""
        client, layout = self._client, self._layout
        last = await read_current(client, layout.path, self.read_last)
        if last < last_in(segment, None):
            raise BadVersion(layout.path)  # a conditional append expects a position in a later segment
        await self._require_whole(segment)
        parent = Parent(layout.entries(segment), mode=CreateMode.PERSISTENT)
        return (await commit_below(client, parent, operations)).results
