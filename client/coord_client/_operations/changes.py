"""Watches that resume from a zxid, and that carry the data of each change.

    async with client.watch("/todo", recursive=True, after=stored) as changes:
        async for change_set in changes:                  # one for each transaction
            for event in change_set.events:
                print(event.type, event.path, event.data)
            stored = changes.position                     # store it, to resume after a restart of the program

Each server keeps a history of changes. The iteration reads the next page of that history only when it has run out of
changes, so no queue grows behind a slow reader, and a new connection or session needs no special treatment. After the
last page, a watch on the server reports the zxid of the next change.

The position of a watch also advances while its znodes do not change. Otherwise, the writes to other znodes would push
the position of a quiet watch out of the servers' history.
"""

from collections import deque
from typing import Final, NamedTuple

import anyio

from coord_client._runtime.retry import retry_forever
from coord_client._runtime.streams import Stream
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_client._session.session import Session
from coord_client._session.watches import Watch, end_early
from coord_protocol.extensions.changes import ChangeRecord, ChangesPage, ReadChangesRequest
from coord_protocol.records import EventType, Stat
from coord_protocol.requests import OpCode

EMPTY_PAGE_PAUSE: Final = 0.05
"""Seconds before the client asks again for changes that the server still reads, or copies from another member."""


class ZnodeEvent(NamedTuple):
    """Describes one change of a watched znode, with the znode's state immediately after the change."""

    type: EventType
    """CREATED, DATA_CHANGED or DELETED."""

    path: str
    """Path of the znode."""

    data: bytes | None
    """Data of the znode after the change; None for a deletion."""

    stat: Stat | None
    """`Stat` of the znode after the change; None for a deletion."""


class ChangeSet(NamedTuple):
    """All changes that one transaction has made to the watched znodes."""

    zxid: int
    """Zxid of the transaction. To resume a watch, store `ChangeStream.position`, which also identifies the cluster."""

    events: tuple[ZnodeEvent, ...]
    """The changes, in the order in which they were made. There is at least one."""

    time_ms: int
    """Unix time of the transaction in milliseconds, on the clock of the cluster's leader."""


class HistoryCursor:
    """A position in the history of some znodes, from which it reads pages."""

    def __init__(self, session: Session, server_path: str, after: int, *, is_recursive: bool) -> None:
        self._session = session
        self._server_path = server_path
        self._is_recursive = is_recursive
        self.after = after
        """Zxid up to which all changes were read."""
        self._skip = 0
        """Number of history records past `after` that were already read. A page can end inside a transaction."""
        self.lineage = session.lineage

    def skip_to(self, zxid: int) -> None:
        """Leave out the changes up to `zxid`. This never moves the cursor back."""
        if zxid > self.after:
            self.after = zxid
            self._skip = 0

    def new_request(self, watch: Watch | None = None) -> Request:
        """Return the request for the next page.

        If that page is the last one, `watch` fires at the next change, or when the connection ends.
        """
        record = ReadChangesRequest(
            self._server_path, self._is_recursive, self.after, self._skip, watch=watch is not None
        )
        return Request(OpCode.READ_CHANGES, record.encode(), self._server_path, is_repeatable=True, watch=watch)

    async def read(self, request: Request | None = None) -> ChangesPage:
        """Return the next page. `request`: the latest result of `new_request`, which may have been sent ahead.

        Raises `HistoryCompacted`, `ClusterReset`, `NoAuth` and `ExtensionUnavailable`.
        """
        request = request or self.new_request()
        with self.lineage.pinned(self._session.chroot.to_client(self._server_path)):
            answer = await self._session.call_extension(request)
        page = ChangesPage.decode(answer.frame, ANSWER_OFFSET)

        has_advanced = page.after != self.after or page.skip != self._skip
        # The server is still loading these changes. Pause, so that the caller's loop does not spin.
        if page.has_more and not has_advanced:
            await anyio.sleep(EMPTY_PAGE_PAUSE)
        self.after = page.after
        self._skip = page.skip
        return page


class TransactionReader:
    """Reads whole transactions from the history, and watches for the next one."""

    def __init__(self, session: Session, server_path: str, after: int, *, is_recursive: bool) -> None:
        self._session = session
        self.cursor = HistoryCursor(session, server_path, after, is_recursive=is_recursive)
        self.unread: deque[ChangeRecord] = deque()
        """Changes that were fetched. The next page may continue the transaction of the last change."""
        self.next_change: Watch | None = None
        """The server's watch; None until the last page is fetched. No later change has a lower zxid than its event."""
        self._unfetched_watch: Watch | None = None
        """Watch of the latest `new_request` until `fetch` takes over. A request that is sent ahead sets its watch even
        if the caller fails before `fetch`."""

    @property
    def is_watching(self) -> bool:
        """Whether all changes were fetched, and the server has reported no further change."""
        return self.next_change is not None and not self.next_change.has_fired

    @property
    def zxid(self) -> int:
        """Zxid up to which `take_transaction` has returned all changes."""
        if self.unread:
            return self.unread[0].zxid - 1
        if self.is_watching:
            # The server sends the event of its watch before any reply that shows the change.
            return max(self.cursor.after, self._session.last_zxid)
        return self.cursor.after

    def stop_watching(self) -> None:
        """Cancel the server's watch, and wake the task that waits for it."""
        if self._unfetched_watch is not None:
            self._unfetched_watch.cancel()
        if self.next_change is not None and self.is_watching:
            end_early(self.next_change, self._session.last_zxid + 1)

    def new_request(self) -> Request:
        """Return the request for the next page, which replaces the server's watch."""
        self.stop_watching()
        self._unfetched_watch = Watch()
        return self.cursor.new_request(self._unfetched_watch)

    async def fetch(self, request: Request | None = None) -> ChangesPage:
        """Fetch the next page. `request`: the latest result of `new_request`, which may have been sent ahead."""
        request = request or self.new_request()
        self._unfetched_watch = None
        self.next_change = None
        watch = request.watch
        assert watch is not None, "each request of this reader has a watch"

        try:
            page = await self.cursor.read(request)
        except BaseException:
            watch.cancel()
            raise

        self.unread += page.changes
        if page.has_more:
            watch.cancel()
        else:
            self.next_change = watch
            # The event reports the next change, so the history before its zxid has nothing for this reader.
            watch.add_callback(lambda event: self.cursor.skip_to(event.zxid - 1))
        return page

    def take_transaction(self) -> list[ChangeRecord]:
        """Remove and return the changes of the oldest transaction, or an empty list if it is not completely fetched."""
        if not self.unread:
            return []
        zxid = self.unread[0].zxid
        if zxid > self.cursor.after:  # the next page may continue this transaction
            return []

        changes: list[ChangeRecord] = []
        while self.unread and self.unread[0].zxid == zxid:
            changes.append(self.unread.popleft())
        return changes


class ChangeStream(Stream[ChangeSet]):
    """Delivers the changes of a `Client.watch` to one task or thread, as one `ChangeSet` for each transaction.

    The iteration continues across lost connections and expired sessions. No change is lost if a wait times out, or if
    async code cancels it.

    The iteration raises:

    - `HistoryCompacted`: the server no longer has the next change, or the client could not read the watched znode when
      that change was made.
    - `NoAuth`: the client may no longer read the watched znode.
    - `ClusterReset`: the cluster was restored or replaced.
    """

    def __init__(self, session: Session, path: str, reader: TransactionReader) -> None:
        self.path = path
        """Path of the watched znode."""
        self._session = session
        self._require_answer = session.require_answer
        self._reader = reader

    def __repr__(self) -> str:
        return f"<stream of the changes of {self.path}>"

    @property
    def position(self) -> int:
        """Token for resuming this watch: pass it to `Client.watch` as `after`.

        It is a 64-bit number that identifies both `zxid` and the cluster.
        """
        return self._reader.cursor.lineage.position(self.zxid)

    @property
    def zxid(self) -> int:
        """Zxid up to which the iteration has returned all changes. To resume the watch, store `position` instead."""
        return self._reader.zxid

    def close(self) -> None:
        """End the iteration, even if its reader is waiting. Leaving the watch's `with` block also does this."""
        self._session.require_own_loop()
        self._has_scope_ended = True
        self._reader.stop_watching()

    async def __anext__(self) -> ChangeSet:
        self._session.require_own_loop()
        await anyio.lowlevel.checkpoint()
        while not self._has_scope_ended:
            self._reader.cursor.lineage.raise_if_lost(self.path)
            if changes := self._reader.take_transaction():
                events = tuple(self._build_event(change) for change in changes)
                return ChangeSet(changes[0].zxid, events, changes[0].time_ms)

            if self._reader.next_change is not None and self._reader.is_watching:
                await self._reader.next_change.wait()
            else:
                await retry_forever(self._fetch)
        raise StopAsyncIteration

    async def _has_item(self) -> bool:
        if not self._reader.unread and not self._reader.is_watching:
            await retry_forever(self._fetch)
        return bool(self._reader.unread) and not self._has_scope_ended

    async def _fetch(self) -> None:
        """Fetch the next page unless the stream is closed, without retries."""
        if not self._has_scope_ended:
            await self._reader.fetch()
        if self._has_scope_ended:  # also if it was closed during the request
            self._reader.stop_watching()

    def _build_event(self, change: ChangeRecord) -> ZnodeEvent:
        event_type = EventType(change.type)
        path = self._session.chroot.to_client(change.path)
        if event_type is EventType.DELETED:
            return ZnodeEvent(event_type, path, data=None, stat=None)
        return ZnodeEvent(event_type, path, change.data or b"", change.stat)
