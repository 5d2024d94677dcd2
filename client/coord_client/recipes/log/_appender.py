"""Appends each entry to a log exactly once.

A writer that has lost a reply cannot look for its entry, because another client may have truncated the log since. So
each append also creates a *marker*, a persistent znode with a random name and the sequence number of the entry. And
each append deletes a *guard*: the marker of an earlier append of this writer, or else a new ticket.

The writer sends the same transaction again until it gets a reply. A guard can be deleted only once, so at most one of
these attempts is applied. If the reply says that the guard is gone, the writer looks for the marker. If the marker
exists, its name tells the position. Otherwise no attempt was applied, and none ever will be: the guard has disappeared
for another reason, and the writer begins again with a new ticket. Any other refusal is final too, because servers
refuse the requests of a session's earlier connections.

A writer leaves its last markers behind when it ends. So new writers delete the oldest markers if there are more than
`KEPT_MARKERS`, and record in the data of the markers' parent how far they have done so. No clock is involved.

The receipts of `coord_client._operations.receipts` cannot replace the markers, because receipts end with their session.
"""

from contextlib import suppress
from functools import partial

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Check, Create, Delete, Op, Set
from coord_client._runtime.retry import retry_forever, until_answered
from coord_client.recipes._common.recovery import clean_up, read_current
from coord_client.recipes.log._layout import Layout, last_in, position_of, sequence_of, split_position
from coord_protocol.errors import (
    ApiError,
    AppendConflict,
    BadVersion,
    ConnectionLost,
    CoordError,
    DataInconsistency,
    LockLost,
    NodeExists,
    NoNode,
)
from coord_protocol.requests import ANY_VERSION

MAX_CONCURRENT_APPENDS = 16
"""Appends of one `Log` object that are under way at a time. Each needs a guard, and so leaves a marker behind."""

KEPT_MARKERS = 1000
"""Markers that are always kept in a segment. A writer lists them after a lost reply: about 50 kB."""

DELETED_MARKERS = 100
"""Markers that a new writer deletes at once."""

STALE_AFTER = 1.0
"""Seconds after which a writer reads the log's end again before it appends. After a lost reply, the writer needs to
know that its marker is not among the deleted markers."""

# Indexes of the operations in the transaction of an append.
_GUARD, _MARKER, _ENTRY, _SEGMENT, _FENCE = range(5)


class Appender:
    """The appends of one `Log` object, and its knowledge of the log's end. That knowledge is valid only in `past`."""

    def __init__(self, client: BaseClient, layout: Layout) -> None:
        self.past = client.session.past
        self._client = client
        self._layout = layout
        self._known_last = 0
        """A position that the log has reached for certain."""
        self._known_at = 0.0
        """Time at which `_known_last` was last confirmed."""
        self._guards: list[str] = []
        """Paths of the guards that no append uses at present. Some of them may be deleted already."""
        self._slots = anyio.Semaphore(MAX_CONCURRENT_APPENDS, fast_acquire=True)

    async def read_last(self) -> int:
        """Return the last position that the connected server knows."""
        while True:
            segment, _ = split_position(self._known_last + 1)
            last = last_in(segment, await self._client.exists(self._layout.segment(segment)))
            self._note_last(last)
            if split_position(last + 1)[0] == segment:  # otherwise the segment is full
                return last

    async def append(self, data: bytes, after: int | None, fence: Check | None) -> int:
        """Append an entry, and return its position: see `Log.append`."""
        async with self._slots:
            while True:
                if self._guards and anyio.current_time() > self._known_at + STALE_AFTER:
                    await retry_forever(self.read_last)
                guard = self._guards.pop() if self._guards else await self._new_ticket()
                segment, count = split_position((self._known_last if after is None else after) + 1)
                operations = self._transaction(guard, segment, data, ANY_VERSION if after is None else count, fence)
                try:
                    sequence = await self._commit(operations, segment)
                except (NoNode, BadVersion) as error:
                    await self._on_refused(error, segment, after)
                    continue
                if sequence is None:
                    continue
                if (position := position_of(segment, sequence)) is not None:
                    self._note_last(position)
                    return position
                # The segment was full, so the entry is void. The next attempt goes to a later segment.
                await clean_up(self._client, partial(self._client.delete, self._layout.entry(segment, sequence)))
                await retry_forever(self.read_last)

    def _note_last(self, position: int) -> None:
        self._known_last, self._known_at = max(self._known_last, position), anyio.current_time()

    def _transaction(self, guard: str, segment: int, data: bytes, count: int, fence: Check | None) -> list[Op]:
        """Return the operations of an append to a segment that must have `count` entries."""
        layout = self._layout
        return [
            Delete(guard),
            Create(f"{layout.markers(segment)}/{self._client.session.unique_name()}-", sequence=True),
            Create(layout.entry_prefix(segment), data, sequence=True),
            Set(layout.segment(segment), b"", count),
            *([] if fence is None else [fence]),
        ]

    async def _commit(self, operations: list[Op], segment: int) -> int | None:
        """Send the transaction of an append until its outcome is known. Return the entry's sequence number, or None if
        the transaction was not applied because its guard had disappeared."""
        known_last, attempts = self._known_last, 0

        async def send() -> str | None:
            """Return the path of the marker; None if the guard is gone."""
            nonlocal attempts
            attempts += 1
            try:
                results = await self._client.multi(operations)
            except NoNode as error:
                if error.op_index == _GUARD:
                    return None
                raise
            if sequence_of(str(results[_MARKER])) != sequence_of(str(results[_ENTRY])):
                raise DataInconsistency(self._layout.path, "the log is damaged: a client has added znodes by hand")
            return str(results[_MARKER])

        try:
            marker = await retry_forever(partial(until_answered, send))
            if marker is None and attempts > 1:
                marker = await self._find_marker(operations[_MARKER].path, segment, known_last)
        except BaseException as error:
            self._guards.append(operations[_GUARD].path)  # the next append finds out whether this guard is gone
            # If the server has refused an operation behind the guard, the guard exists, and no attempt was applied.
            if isinstance(error, CoordError) and attempts > 1 and not (isinstance(error, ApiError) and error.op_index):
                error.definite = False
            raise
        if marker is None:
            return None
        self._guards.append(marker)
        return sequence_of(marker)

    async def _find_marker(self, prefix: str, segment: int, known_last: int) -> str | None:
        """Return the path of the marker that begins with `prefix`; None if its append was not applied. The log had
        reached `known_last` before that append was sent."""
        parent = self._layout.markers(segment)

        async def read() -> tuple[list[str], int]:
            try:
                names = await self._client.get_children(parent, in_pages=True)
            except NoNode:
                return [], 0
            return [f"{parent}/{name}" for name in names], int((await self._client.get(parent)).data or b"0")

        markers, deleted_below = await retry_forever(partial(read_current, self._client, parent, read))
        found = next((marker for marker in markers if marker.startswith(prefix)), None)
        # The marker would have had a position behind `known_last`. Have writers deleted markers of such positions?
        may_be_deleted = deleted_below > 0 and (segment, deleted_below) > split_position(known_last + 1)
        if found is None and may_be_deleted:
            raise ConnectionLost(
                f"{self._layout.path}: a reply was lost, and more than {KEPT_MARKERS} other writers have appended"
                " since; read the log to learn whether it has the entry"
            )
        return found

    async def _on_refused(self, error: ApiError, segment: int, after: int | None) -> None:
        """Raise the caller's error for a refused append, or prepare another attempt: create a missing segment."""
        path = self._layout.path
        if error.op_index == _FENCE:
            raise LockLost(f"{path}: the entry was not appended, because the lock {error.path} is lost") from None
        last = await retry_forever(partial(read_current, self._client, path, self.read_last))
        if after is not None and last != after:
            raise AppendConflict(path, after, last) from None
        if error.op_index == _SEGMENT:
            return  # the log was shorter, but has now reached the expected position
        if error.op_index == _ENTRY:  # the markers' parent exists, and both parents were created together
            raise DataInconsistency(path, f"the log is damaged: a client has deleted {self._layout.entries(segment)}")
        parents = (self._layout.segment(segment), self._layout.entries(segment), self._layout.markers(segment))
        with suppress(NodeExists):
            await retry_forever(partial(self._client.multi, [Create(parent) for parent in parents]))
        if await retry_forever(partial(self._client.exists, parents[-1])) is None:
            raise DataInconsistency(path, f"the log lacks {parents[-1]}; finish the load or the deletion of the log")

    async def _new_ticket(self) -> str:
        """Create a guard for a writer that has no marker, and return its path."""
        client = self._client
        path = self._layout.ticket(client.session.unique_name())
        try:
            with suppress(NodeExists):  # the name is random, so an earlier attempt has created the ticket
                await retry_forever(partial(client.create, path, ephemeral=True, make_parents=True))
            segment, _ = split_position(await retry_forever(self.read_last) + 1)
            with suppress(NoNode, BadVersion):  # the segment is new, or another writer deletes the same markers
                await retry_forever(partial(self._delete_old_markers, self._layout.markers(segment)))
        except BaseException:
            self._guards.append(path)  # otherwise each cancelled append leaves a ticket until the session ends
            raise
        return path

    async def _delete_old_markers(self, parent: str) -> None:
        stat = (await self._client.get(parent)).stat
        if stat.num_children < KEPT_MARKERS + DELETED_MARKERS:
            return
        names = sorted(await self._client.get_children(parent, in_pages=True), key=sequence_of)
        if oldest := names[:-KEPT_MARKERS][:DELETED_MARKERS]:
            record = Set(parent, b"%d" % (sequence_of(oldest[-1]) + 1), stat.version)
            await self._client.multi([record, *(Delete(f"{parent}/{name}") for name in oldest)])
