"""An in-memory copy of a subtree, kept up to date by one watch.

    await client.create("/app/limits", b"10", make_parents=True)

    async with TreeCache(client, "/app") as cache:         # returns when everything is read
        znode = cache.get("/app/limits")                   # from memory: Znode(data, stat), or None
        for path in cache:                                 # parents before children, siblings by name
            print(path)
        async with cache.changes() as changes:
            async for change in changes:                   # first the existing znodes, then LIVE, then changes
                print(change.kind, change.path, change.old, change.new)
                break

Consistency: after entry, the cache includes at least all writes committed before. From then on, a path never returns to
an older state, the parent of each znode is present, and the final state of each znode is always reached; intermediate
states may be skipped. Different paths may show states of different times: store values in one znode if you need them to
be consistent with each other.

Staleness: while `is_live` is True, the cache lags behind by the time until an event arrives and the following read is
answered. To see a write of the same client at once, call `refresh`. A network partition is detected after two thirds of
the session timeout, so until then the cache may be that old. When the connection or the session is lost, the cache
keeps its content, with `is_live` False. After the reconnect, it asks the server's history which znodes have changed
(`coord_client._operations.changes`), reads these znodes, and is live again. It reads all znodes again if the history
cannot tell: on ZooKeeper, after too many changes, if an ACL has changed or hides a change, or if the subtree has CRDT
znodes. The cache recovers in this way until the scope is left.

If the cluster was restored or replaced, the cache reads all znodes again and reports the
differences. Only then can a path return to an older state.

The cache uses a persistent recursive watch (ZooKeeper since 3.6, and coord). ZooKeeper 3.8 keeps only one watch per
path and connection (ZOOKEEPER-4466): there, a `get_and_watch` of the cache's root path by the same client would remove
the cache's watch. Several caches do not interfere, because all of them use this kind of watch, whatever their depth.

A `Stat` is from the last read of the znode's data: `cversion`, `pzxid`, `num_children` and `aversion` may be older
than the children in the cache, because the watch does not report these fields. Znodes that we may not read are left
out, with their descendants: `unreadable` lists them, their change is UNREADABLE, and a lookup raises `NoAuth`. No
event reports a new ACL, so a connected cache keeps the last state that its client could read. The
cache stores no data on the servers.
"""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, suppress
from types import TracebackType
from typing import Final

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._operations.changes import HistoryCursor
from coord_client._runtime.callbacks import call_listener
from coord_client._runtime.event_loop import Event, new_event
from coord_client._runtime.misuse import async_only, scope_function
from coord_client._runtime.retry import RETRY_PAUSE
from coord_client._runtime.streams import Stream
from coord_client._session.session_state import SessionState
from coord_client._session.watches import DEFAULT_STREAM_SIZE, WatchStream, zxid_at_disconnect
from coord_client._znode import Znode
from coord_client.recipes._common.background import running
from coord_client.recipes._common.feed import Feed
from coord_client.recipes._common.readings import Reading, ReadPool
from coord_client.recipes._subtree import ChangeKind, Subtree, TreeChange
from coord_protocol.arguments import require_type
from coord_protocol.errors import (
    ApiError,
    ClientClosed,
    ClusterReset,
    CoordError,
    ExtensionUnavailable,
    NoAuth,
    NoNode,
    SessionExpired,
    WatchOverflow,
)
from coord_protocol.paths import join, parent_of, validate_path

__all__ = ["TreeCache"]

# Concurrent reads. Loading 10,000 znodes over loopback took 0.24 s with 16, 0.17 s with 64, 0.15 s with 256.
READS_AT_ONCE: Final = 64
UNREADABLE_PAUSE: Final = 10.0  # seconds between reads of an unreadable znode: no event reports a new ACL

_NO_HISTORY: Final = (ApiError, ExtensionUnavailable, ClusterReset)
"""Errors that mean that the server cannot say which znodes have changed."""


@async_only
class TreeCache:
    """An in-memory copy of a subtree; see the module docstring.

    A cache can be entered repeatedly, but not while it is already entered. Outside of its scope, each read raises
    `RuntimeError`. A lookup of an invalid path, such as a relative path, raises `ValueError`.

    `client` is an open client, and `path` is the root of the subtree. `depth`: number of levels below `path` to
    include; None: all. `on_change` is called for each change before the readers of `changes` receive it. `on_change`
    runs in the cache's own task, so it must not block. Its exceptions are logged. `on_close` is called in the same way
    after the last change, when the scope ends or the client closes.
    """

    def __init__(
        self,
        client: BaseClient,
        path: str,
        *,
        depth: int | None = None,
        on_change: Callable[[TreeChange], None] | None = None,
        on_close: Callable[[], None] | None = None,
    ) -> None:
        require_type("depth", depth, int, optional=True)
        validate_path(path)
        self.path = path
        self.depth = depth
        self._client = client
        self._on_change = on_change
        self._on_close = on_close
        self._subtree = Subtree(path)
        self._feed: Feed[TreeChange] = Feed(client, path, keeps_all=True)
        self._scope: AbstractAsyncContextManager[None] | None = None
        self._readings: ReadPool | None = None
        self._is_live = False
        self._since = float("-inf")
        self._is_interrupted = False
        """Whether events may be missing since the last load started; another load will follow then."""
        self._synced_expiries: int | None = None
        """Number of expired sessions when `_catch_up` has last called `sync`. A new cluster repeats session ids."""
        self._lineage = client.session.lineage
        self._history: HistoryCursor | None = None
        """Position up to which a read was requested for each change; None if the next load must read all znodes."""
        self._opened: Event | None = None
        """Set when the first load is done; None after that."""
        self._failure: Exception | None = None

    # Reads.

    def get(self, path: str) -> Znode | None:
        """Return the cached znode `path`, or None if it is not cached. Raises `NoAuth` if the znode is unreadable."""
        self._require_known(path)
        return self._subtree.get(path)

    def children(self, path: str) -> list[str]:
        """Names of the readable children of `path`, sorted; empty if it is not cached. Raises `NoAuth` as `get`."""
        self._require_known(path)
        return self._subtree.children(path)

    def __iter__(self) -> Iterator[str]:
        """Iterate over the current paths, parents before children, siblings by name."""
        require_open(self)
        return iter(self._subtree)

    def __len__(self) -> int:
        require_open(self)
        return len(self._subtree)

    def __contains__(self, path: str) -> bool:
        return self.get(path) is not None

    @property
    def unreadable(self) -> list[str]:
        """Paths that exist, but that the client may not read, sorted."""
        require_open(self)
        return sorted(self._subtree.unreadable)

    @property
    def is_live(self) -> bool:
        """Whether the watch is active and all changes missed before have been read."""
        return self._is_live

    def _require_known(self, path: str) -> None:
        """Raise an error if the cache cannot know whether `path` exists."""
        require_open(self)
        if self._subtree.get(path) is None:
            validate_path(path)
        self._subtree.require_readable(path)

    @property
    def since(self) -> float:
        """Time at which `is_live` last changed, on the clock of `anyio.current_time()`; -inf before the first load."""
        return self._since

    @scope_function
    async def changes(self, *, size: int = DEFAULT_STREAM_SIZE) -> AsyncIterator[Stream[TreeChange]]:
        """`async with cache.changes() as changes: async for change in changes: …`

        Yields one ADDED for each cached znode, in order, then LIVE or STALE, then the changes. A reader that is more
        than `size` changes behind gets `WatchOverflow`; it can then call `changes` again.
        """
        existing = [TreeChange(ChangeKind.ADDED, path, None, self._subtree.get(path)) for path in self._subtree]
        existing += [TreeChange(ChangeKind.UNREADABLE, path, None, None) for path in self.unreadable]
        async with self._feed.open([*existing, self._liveness()], size) as changes:
            yield changes

    async def refresh(self, *paths: str) -> None:
        """Read `paths` again: the cache then shows states that are at least as new as this call.

        Costs one read per path, all concurrent. Raises `ConnectionLost` if no server is reached.
        """
        require_open(self)
        if self._readings is None:
            raise ClientClosed(definite=True)
        for path in paths:
            if not self._covers(path):
                raise ValueError(f"{path}: not in the cache of {self.path}")
            # A znode is only stored if its parent is. So missing ancestors have to be read first.
            for ancestor in self._missing_ancestors(path):
                await self._readings.request(ancestor).outcome().wait()
        for outcome in [self._readings.request(path).outcome() for path in paths]:
            await outcome.wait()

    # Scope.

    async def __aenter__(self) -> TreeCache:
        """Return when everything is read. Raises `ConnectionLost` if no server is reached."""
        if self._scope is not None:
            raise RuntimeError(f"{self.path}: this cache is in use")
        self._failure = self._history = None
        opened = self._opened = new_event()
        self._scope = running(self._client, self._run)
        await self._scope.__aenter__()
        try:
            await opened.wait()
            if self._failure is not None:
                raise self._failure
        except BaseException as error:
            await self.__aexit__(type(error), error, error.__traceback__)
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        scope, self._scope = self._scope, None
        assert scope is not None, "only an entered cache can be left"
        await scope.__aexit__(None, None, None)

    def _finish_entry(self, failure: Exception | None = None) -> None:
        """Let `__aenter__` return, or raise `failure`."""
        if self._opened is not None:
            self._failure = failure
            self._opened.set()
            self._opened = None

    # Updates.

    async def _run(self) -> None:
        try:
            with self._client.states() as states:
                async with anyio.create_task_group() as tasks:
                    self._readings = ReadPool(tasks, self._read, self._on_loaded, READS_AT_ONCE)
                    tasks.start_soon(self._notice_interruptions, states)
                    tasks.start_soon(self._retry_unreadable)
                    while await self._follow():
                        self._set_live(is_live=False)
                    tasks.cancel_scope.cancel()
        finally:
            self._set_live(is_live=False)
            self._feed.close()
            if self._readings is not None:
                self._readings.fail(RuntimeError(f"{self.path}: the cache's scope was left"))
                self._readings = None
            self._finish_entry(ClientClosed())
            if on_close := self._on_close:
                call_listener(lambda _: on_close(), None, self.path)

    async def _notice_interruptions(self, states: AsyncIterable[SessionState]) -> None:
        async for state in states:
            if state is not SessionState.CONNECTED:
                self._is_interrupted = True
                self._set_live(is_live=False)

    async def _retry_unreadable(self) -> None:
        while True:
            await anyio.sleep(UNREADABLE_PAUSE)
            for path in sorted(self._subtree.unreadable):
                self._request_read(path)

    async def _follow(self) -> bool:
        """Process the events of one watch until it ends. Return False if no new watch should be opened."""
        try:
            async with self._client.watch(self.path, recursive=True) as events:
                await self._load()
                await self._process(events)
        except (SessionExpired, WatchOverflow):
            return True  # the next watch begins with a load
        except CoordError as error:
            return await self._should_retry(error)
        return False

    async def _process(self, events: WatchStream) -> None:
        """Request a read for each event, and load the changes of each gap.

        The zxid of an ordinary event must not advance the cursor: after a reconnect, events can precede the gap.
        """
        while True:
            try:
                event = await anext(events, None)
            except SessionExpired:
                self._skip_to(zxid_at_disconnect(events))  # all earlier gaps are loaded
                raise
            if event is None:
                return
            if event.is_gap:
                self._skip_to(event.zxid)
                await self._load()
            elif self._covers(event.path):
                self._request_read(event.path)

    def _skip_to(self, zxid: int) -> None:
        if self._history is not None:
            self._history.skip_to(zxid)

    async def _should_retry(self, error: CoordError) -> bool:
        """Handle a failed request. Return True to try again; False during entry or if the client is closed."""
        if self._opened is not None or isinstance(error, ClientClosed):
            self._finish_entry(error)
            return False
        await anyio.sleep(RETRY_PAUSE)
        return True

    async def _load(self) -> None:
        """Read all znodes whose changes the cache may have missed. The watch is active, and reports later changes."""
        assert self._readings is not None, "a load runs only while the cache is open"
        self._is_interrupted = True
        if await self._request_changed():
            self._readings.load([self.path, *self.unreadable])
        else:
            self._history = self._open_history()
            self._request_read(self.path, is_deep=True)
        self._is_interrupted = False

    async def _request_changed(self) -> bool:
        """Request a read of each znode that has changed after the cursor. Return False if these are not known.

        The values in the history are not used: reads that were in progress may have stored newer values already.
        """
        if self._history is None:
            return False
        with suppress(*_NO_HISTORY):
            while not (page := await self._history.read()).is_partial:
                for change in page.changes:
                    if self._covers(path := self._client.session.chroot.to_client(change.path)):
                        self._request_read(path)
                if not page.has_more:
                    return True
        return False

    def _open_history(self) -> HistoryCursor | None:
        """Return a cursor at the present state; None if there is no history, or if the cache has only one znode."""
        session = self._client.session
        if self.depth == 0 or not session.has_extensions:
            return None
        full = session.chroot.to_server(self.path)
        return HistoryCursor(session, full, session.last_zxid, is_recursive=True, omits_data=True)

    def _on_loaded(self) -> None:
        if not self._is_interrupted:
            self._set_live(is_live=True)
            self._finish_entry()

    def _request_read(self, path: str, *, is_deep: bool = False) -> None:
        assert self._readings is not None, "reads are requested only while the cache is open"
        self._readings.request(path, is_deep=is_deep)

    async def _read(self, path: str, reading: Reading) -> None:
        """Read `path`, store the result, and request the further reads that it makes necessary."""
        while True:
            try:
                znode, names = await self._fetch(path, reading)
                break
            except SessionExpired:
                continue
            except CoordError as error:
                # During entry, the caller gets the error of an unreadable root.
                if isinstance(error, NoAuth) and (path != self.path or self._opened is None):
                    for change in self._subtree.deny(path):
                        self._publish(change)
                    return
                assert self._readings is not None, "reads run only while the cache is open"
                self._readings.fail(error)
                if not await self._should_retry(error):
                    await anyio.sleep_forever()  # `__aenter__` raises the error and cancels this task
        if znode is None:
            for change in self._subtree.remove(path):
                self._publish(change)
            return
        if not self._subtree.has_place_for(path):
            return  # when its parent is read and stored, this path is read again
        if reading.is_deep:
            names = sorted({*names, *self._subtree.children(path)})
        change_or_none = self._subtree.put(path, znode)
        if change_or_none is not None:
            self._publish(change_or_none)
        for name in names:
            self._request_read(join(path, name), is_deep=True)

    async def _fetch(self, path: str, reading: Reading) -> tuple[Znode | None, list[str]]:
        """Read the znode (None if it is missing) and, if needed, the names of its children."""
        await self._catch_up()
        try:
            znode = await self._client.get(path)
            # The children of a new znode may have been created before the watch, or read before the znode was stored.
            is_new = self._subtree.get(path) is None
            if (reading.is_deep or is_new) and znode.stat.num_children and self._covers(join(path, "child")):
                return znode, await self._client.get_children(path)
        except NoNode:
            return None, []
        return znode, []

    async def _catch_up(self) -> None:
        """Call `sync` once per session, so that the server has all the changes that the cache may already show.

        A server that continues a session has all changes that the session has seen. The server of a new session may lag
        behind.
        """
        session = self._client.session
        if self._synced_expiries == session.lifetime.expiries:
            return
        await self._client.sync(self.path)
        if self._synced_expiries != session.lifetime.expiries:  # otherwise a concurrent read was faster
            if self._lineage.is_lost or not session.has_extensions:  # a restore of ZooKeeper can go unnoticed
                self._subtree.distrust()
            self._synced_expiries, self._lineage = session.lifetime.expiries, session.lineage

    def _covers(self, path: str) -> bool:
        """Return whether `path` is in the cache's subtree, and within `depth`."""
        if path == self.path:
            return True
        prefix = self.path.rstrip("/") + "/"
        if not path.startswith(prefix):
            return False
        return self.depth is None or path.count("/", len(prefix)) < self.depth

    def _missing_ancestors(self, path: str) -> list[str]:
        """Ancestors of `path` within the cache's subtree that are not cached, from the top down."""
        missing: list[str] = []
        while path != self.path and self._subtree.get(path := parent_of(path)) is None:
            missing.insert(0, path)
        return missing

    def _set_live(self, *, is_live: bool) -> None:
        if is_live is not self._is_live:
            self._is_live = is_live
            self._since = anyio.current_time()
            self._publish(self._liveness())

    def _liveness(self) -> TreeChange:
        return TreeChange(ChangeKind.LIVE if self._is_live else ChangeKind.STALE, self.path, None, None)

    def _publish(self, change: TreeChange) -> None:
        if self._on_change is not None:
            call_listener(self._on_change, change, change.path)
        self._feed.publish(change)


def require_open(cache: TreeCache) -> None:
    """Raise `RuntimeError` unless the cache's scope is open."""
    if cache._scope is None:
        raise RuntimeError(
            f"{cache.path}: the cache was used outside of its scope; enter it with `async with` (threads: `with`)"
        )
