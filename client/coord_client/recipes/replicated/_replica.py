"""Loads the records and follows their changes, so that the replica always shows one consistent moment.

A load reads the znodes in pages, each of which shows a different moment. After each page, it applies the changes that
have happened since the load started. Every record therefore has its latest value when the load ends, and the load needs
only the newest part of the servers' history. The old moment stays visible until the load is complete.

A replica that has missed many changes stops replaying them once they have cost as much as a load, and reloads instead.
The time to catch up thus depends on the size of the records, not on the number of changes.
"""

from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from itertools import count
from math import inf
from typing import Final

import anyio

from coord_client._operations.base_client import BaseClient, sync_unless_read_only
from coord_client._operations.changes import TransactionReader
from coord_client._runtime.logs import log
from coord_client._runtime.retry import RETRY_PAUSE, retry_forever
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_client.recipes.replicated._keys import escape
from coord_client.recipes.replicated._moment import HIDDEN, Moment, StoredRecord
from coord_protocol.errors import ClusterReset, HistoryCompacted, NoAuth, NoNode, SessionExpired
from coord_protocol.extensions.changes import ChangeRecord, ChangesPage
from coord_protocol.extensions.children import HIDDEN_MZXID, ChildrenData, ReadChildrenRequest
from coord_protocol.paths import join
from coord_protocol.requests import OpCode, SyncRequest


class _IncompleteHistory(Exception):
    """The history may have left out changes, because of an ACL (`ChangesPage.is_partial`)."""


class _FarBehind(Exception):
    """The missed changes cost more than a new load."""


_GAPS: Final = (ClusterReset, HistoryCompacted, _IncompleteHistory, _FarBehind)
"""Errors that require a new load."""

ZNODE_BYTES: Final = 100
"""Fixed cost of reading one record or one change. The unit of a cost is the time to read one byte of data."""

PAGE_BYTES: Final = 50_000
"""Cost of the round trip for a page of changes, in the same unit. Even an empty page costs this much: a page is empty
if only unrelated znodes have changed."""

LOAD_ROUND_TRIPS: Final = 3
"""Number of round trips that the budget allows for a load, in addition to the cost of its records."""


class MappingReplica:
    """The records below `path`. Only one task at a time may call the methods.

    `on_changed` is called with the keys of changed records as soon as `moment` shows them. `on_outdated` is called when
    the server reports a further change. `registered` holds the keys whose owners a load must find.
    """

    def __init__(
        self,
        client: BaseClient,
        path: str,
        on_changed: Callable[[set[str]], None],
        on_outdated: Callable[[], None],
        registered: Collection[str],
    ) -> None:
        self._client = client
        self._session = client.session
        self._path = path
        self._server_path = self._session.chroot.to_server(path)
        self._on_changed = on_changed
        self._on_outdated = on_outdated
        self._registered = registered
        self.answered_at = -inf
        """Time at which the latest page of changes arrived."""
        self.moment = Moment(self._server_path)
        self.lineage = self._session.lineage
        """The lineage to which `moment` belongs."""
        self._has_ever_loaded = False
        self._reader: TransactionReader | None = None
        """Reads the changes after `moment`; None if a load is necessary."""
        self._budget: int | None = None
        """Bytes of changes that the replica may still read before it reloads instead; None unless it is behind."""
        self._caught_up_on: int | None = None
        """Number of the connection that delivered the latest page; None if more changes follow that page."""

    @property
    def is_loaded(self) -> bool:
        """Whether the replica can catch up without a new load, as far as it knows."""
        return self._reader is not None and not self.lineage.is_lost

    @property
    def is_caught_up(self) -> bool:
        """Whether the latest page had all changes of the server, and came through the latest connection."""
        return self.is_loaded and self._caught_up_on == self._session.connections

    @property
    def is_outdated(self) -> bool:
        """Whether the server may have changes that `moment` lacks."""
        return self._reader is None or not self._reader.is_watching

    def shows(self, zxid: int) -> bool:
        """Return whether `moment` includes all writes up to `zxid`, which the client has seen in a reply or event."""
        if self._reader is None or self.lineage.is_lost:
            return False
        return self._reader.is_watching or self._reader.zxid >= zxid

    def unload(self) -> None:
        """Stop following the changes. The next call to `catch_up` loads all records."""
        if self._reader is not None:
            self._reader.stop_watching()
        self._reader = None
        self._budget = None

    def next_read(self) -> Request:
        """Return a request for the next changes. The caller pipelines it after a write, and passes it to `catch_up`."""
        assert self._reader is not None, "a commit is based on a loaded replica"
        return self._reader.new_request()

    async def sync(self) -> None:
        """Apply all changes that were committed before this call, in one round trip."""
        sync = Request(OpCode.SYNC, SyncRequest(self._server_path).encode(), is_repeatable=True)
        read = self.next_read()
        self._session.send_ahead(sync)
        self._session.send_ahead(read)
        answer = await self._session.call(sync)
        await self.catch_up(answer.zxid, read)

    async def catch_up(self, zxid: int = 0, read: Request | None = None) -> None:
        """Apply at least one page of changes, and all changes up to `zxid`. Reload if the history has a gap."""
        if self._reader is not None:
            with suppress(*_GAPS):
                await self._follow(self._reader, self._apply, zxid, read)
                return
        await self._reload()

    async def _reload(self) -> None:
        """Load all records, and start over until a load succeeds."""
        self.unload()
        needs_full_history = True
        for attempt in count():
            try:
                await self._load(needs_full_history=needs_full_history)
                return
            except _IncompleteHistory:
                # A record that stays hidden would make the history incomplete again and again.
                needs_full_history = False
            except (*_GAPS, SessionExpired) as error:
                if attempt > 0:
                    log.warning("%s: loading the records again: %s", self._path, error)
                    await anyio.sleep(RETRY_PAUSE)

    async def _follow(
        self,
        reader: TransactionReader,
        apply: Callable[[list[ChangeRecord]], object],
        zxid: int,
        read: Request | None = None,
        *,
        needs_full_history: bool = True,
    ) -> None:
        """Read pages of changes, and pass whole transactions to `apply`, at least up to `zxid`.

        `read` is the request for the first page, if it was sent ahead. Raises one of `_GAPS` if a new load is needed.
        """
        while True:
            page = await reader.fetch(read)
            self.answered_at = anyio.current_time()
            if page.is_partial and needs_full_history:
                raise _IncompleteHistory
            while changes := reader.take_transaction():
                apply(changes)

            if reader.next_change is not None:  # this was the last page, and it has set a watch
                reader.next_change.add_callback(lambda _: self._on_outdated())
                self._budget = None
                self._caught_up_on = self._session.connections
            else:
                self._caught_up_on = None
                if reader is self._reader:  # a load has no budget, because it must not restart itself
                    self._charge_budget(page)

            if reader.zxid >= zxid:
                return
            if not page.has_more:
                await retry_forever(partial(self._client.sync, self._path))  # a new session's server may lag behind
            read = None

    def _charge_budget(self, page: ChangesPage) -> None:
        """Subtract the cost of a page from the budget. Raises `_FarBehind` if the budget is used up."""
        if self._budget is None:
            records_cost = sum(ZNODE_BYTES + len(stored.data) for stored in self.moment.records.values())
            self._budget = LOAD_ROUND_TRIPS * PAGE_BYTES + records_cost

        changes_cost = sum(ZNODE_BYTES + len(change.data or b"") for change in page.changes)
        self._budget -= PAGE_BYTES + changes_cost
        if self._budget <= 0:
            raise _FarBehind

    def _apply(self, changes: list[ChangeRecord]) -> None:
        if keys := _apply_to(self.moment, changes):
            self._on_changed(keys)

    async def _load(self, *, needs_full_history: bool) -> None:
        """Replace `moment` with a newly loaded one. After one of `_GAPS` or `SessionExpired`, the caller must retry."""
        session = self._session
        moment = Moment(self._server_path)
        await session.require_extensions(f"{self._path}: replicated state needs coord's servers")
        expiries = session.lifetime.expiries
        lineage = session.lineage
        await sync_unless_read_only(self._client, self._path, has_cached_data=self._has_ever_loaded)

        # After each page of records, replay the changes so far, so that all pages end up at the same moment.
        reader = TransactionReader(session, self._server_path, session.last_zxid, is_recursive=True)
        try:
            await self._read_metadata(moment)
            before: str | None = ""
            while before is not None:
                before = await self._read_page(moment, before)
                await self._follow(
                    reader, partial(_apply_to, moment), session.last_zxid, needs_full_history=needs_full_history
                )
            if session.lifetime.expiries != expiries:
                raise SessionExpired  # a page may have come from a server that lagged behind
        except BaseException:
            reader.stop_watching()
            raise

        old_moment = self.moment
        self.moment = moment
        self.lineage = lineage
        self._has_ever_loaded = True
        self._reader = reader
        self._on_changed(moment.differences(old_moment))

    async def _read_metadata(self, moment: Moment) -> None:
        """Read what the pages of children lack: the parent's `pzxid`, and the owners of the registered keys."""
        with suppress(NoNode):
            parent = await self._client.get(self._path)
            moment.pzxid = parent.stat.pzxid

        for key in list(self._registered):
            with suppress(NoAuth):
                stat = await self._client.exists(join(self._path, escape(key)))
                if stat is not None and stat.ephemeral_owner:
                    moment.owners[key] = stat.ephemeral_owner

    async def _read_page(self, moment: Moment, before: str) -> str | None:
        """Read one page of the records whose names sort before `before`, or the first page if `before` is "".

        Returns the `before` for the next page, or None after the last page.
        """
        body = ReadChildrenRequest(self._server_path, before, omits_data=False).encode()
        request = Request(OpCode.READ_CHILDREN, body, self._server_path, is_repeatable=True)
        try:
            answer = await self._session.call(request)
        except NoNode:
            return None

        page = ChildrenData.decode(answer.frame, ANSWER_OFFSET)
        for name, data, mzxid in zip(page.names, page.data, page.mzxids, strict=False):
            key = moment.parse_key(name)
            if key is not None:
                moment.records[key] = HIDDEN if mzxid == HIDDEN_MZXID else StoredRecord(data or b"", mzxid)
        return page.names[-1] if page.has_more and page.names else None


def _apply_to(moment: Moment, changes: list[ChangeRecord]) -> set[str]:
    """Apply the changes of one transaction, and return the keys of the changed records."""
    keys = set()
    moment.revision = None
    for change in changes:
        key = moment.apply(change)
        if key is not None:
            keys.add(key)
    moment.revision = object()
    return keys
