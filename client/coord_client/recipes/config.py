"""A configuration: the parsed data of one znode, kept up to date in memory.

    await client.put("/config/limits", b'{"mails": 10}', make_parents=True)

    async with client.config("/config/limits", dict[str, int], default={}) as config:
        print(config.value["mails"])                       # from memory, at any time

`config.changes()` gives the current state, and then each newer state.

If the data is invalid, `value` keeps the last valid value, and `refused` holds the data and the error. If the client
may no longer read the znode, the value stays too, `refused` has `NoAuth`, and `is_live` is False. Both cases are logged
as warnings. If the znode is deleted, `value` is the default again; without a default, the last valid value stays.

Without a connection, the value stays, and `is_live` is False until the znode is read again. The client needs up to two
thirds of the session timeout to notice a silent network, so a live value can be that old. The value may skip versions.
It returns to an older version only if the cluster was restored or replaced.

A configuration uses one-shot watches, so it also works with ZooKeeper's servers.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Generic, NamedTuple, TypeVar

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._runtime.callbacks import call_application
from coord_client._runtime.event_loop import Mailbox
from coord_client._runtime.logs import log
from coord_client._runtime.misuse import made_by, scope_function
from coord_client._runtime.retry import TEMPORARY, repeat_until_closed
from coord_client._runtime.streams import Stream
from coord_client._session.transport import Transport
from coord_client._session.watches import Watch
from coord_client._znode import Znode
from coord_client.recipes._codec import codec_for
from coord_client.recipes._common.background import running
from coord_protocol.arguments import wrong_type
from coord_protocol.errors import ApiError, ClusterReset, CoordError, NoAuth, NoNode
from coord_protocol.records import Stat

if TYPE_CHECKING:
    from cattrs import Converter

T = TypeVar("T")

START_TIMEOUT: Final = 2.0
"""Seconds after which a configuration of a client with `wait=False` begins with its default. The wait for a connection
counts from `connect`, so several configurations wait only once. A read on a connection counts from its own start.
That is enough for a handshake across continents, and for the election of a leader."""

CHECK_INTERVAL: Final = 10.0
"""Seconds between two checks of the znode's `Stat`. No event reports a new ACL, and a server drops a watch without an
event if the znode changes while the client may not read it."""


class RejectedData(NamedTuple):
    """Invalid data of a configuration. If the client may not read the znode, `data` is empty and `stat` is None."""

    data: bytes
    stat: Stat | None
    error: Exception
    """`InvalidRecord`, the exception that `parse` has raised, or `NoAuth`."""


class ConfigState(NamedTuple, Generic[T]):
    """The value of a configuration and its status at one time.

    `ConfigCache` explains `value`, `stat`, `refused` and `is_live`.
    """

    value: T
    stat: Stat | None
    refused: RejectedData | None
    is_live: bool


@made_by("client.config(path)")
class ConfigCache(Generic[T]):
    """A configuration in memory. `Client.config` opens it.

    After the end of its scope, `is_live` is False, and a read of the value raises `RuntimeError`. With the async
    client, each use in another thread raises `RuntimeError` too.
    """

    def __init__(self, *, client: BaseClient, path: str, parse: Callable[[bytes], T], default: T) -> None:
        self.path = path
        """Path of the znode."""
        self._client = client
        self._parse = parse
        self._default = default
        """`...` if there is no default. The scope then begins only with a valid value."""
        self._state = ConfigState(default, None, None, is_live=False)
        self._since = anyio.current_time()
        self._znode: Znode | None = None
        """Result of the latest read; None if the znode was missing or unreadable."""
        self._transport: Transport | None = None
        """Connection of the latest read."""
        self._zxid = 0
        """Zxid up to which the latest read has shown all writes."""
        self._unchanged: Watch | None = None
        """Watch that was set before the latest read or check; None while a read or check is under way."""
        self._reading = anyio.Lock()
        """Held during a read. Tasks wake in any order, so concurrent reads could store the older result last."""
        self._readers: list[Mailbox[ConfigState[T]]] = []
        self._is_open = True

    @property
    def value(self) -> T:
        """Latest valid value, or the default."""
        return self._current().value

    @property
    def stat(self) -> Stat | None:
        """`Stat` of the znode when it had `value`; None if the znode does not exist or had no valid value yet."""
        return self._current().stat

    @property
    def version(self) -> int | None:
        """Version of the znode that holds `value`. Pass it to `set` so that a newer value is not overwritten."""
        return stat.version if (stat := self.stat) is not None else None

    @property
    def refused(self) -> RejectedData | None:
        """Current data of the znode and the error, if the data is invalid or unreadable; otherwise None."""
        return self._current().refused

    @property
    def is_live(self) -> bool:
        """Whether the znode was read on the current connection, so that `value` follows its changes.

        This is also False after a pause of the process that the session may not have survived.
        """
        session = self._client.session
        session.require_own_loop()
        return self._state.is_live and not session.is_closed and anyio.current_time() < session.deadline

    @property
    def since(self) -> float:
        """Time at which `is_live` last changed or the scope began, on the clock of `anyio.current_time()`."""
        self._client.session.require_own_loop()
        return self._since

    @scope_function
    async def changes(self) -> AsyncIterator[Stream[ConfigState[T]]]:
        """`async with config.changes() as changes: async for state in changes: …`

        Yields the current state, then each newer one. A slow reader skips states that were replaced in the meantime,
        but always receives the newest. The iteration ends with the configuration's scope, or with its client.
        """
        reader: Mailbox[ConfigState[T]] = Mailbox(1, self._client.session.require_answer)
        reader.put(self._current())
        with reader.subscribed(self._readers, is_closed=self._client.session.is_closed):
            yield reader

    async def refresh(self) -> None:
        """Read the znode now, so that `value` includes this client's own writes. Raises the errors of a connection."""
        self._current()
        await self._read()

    def __repr__(self) -> str:
        return f"<configuration at {self.path}>"

    def _current(self) -> ConfigState[T]:
        """Return the state. Raises `RuntimeError` if the caller may not use it."""
        self._client.session.require_own_loop()
        if not self._is_open:
            raise RuntimeError(f"{self.path}: the configuration was used outside of its scope; open it again")
        return self._state

    async def _start(self) -> None:
        """Read the first value, or keep the default if the application may start without a server."""
        session = self._client.session
        if self._default is ... or session.options.waits_at_start:
            await self._read()
        else:
            with anyio.move_on_after(START_TIMEOUT), suppress(*TEMPORARY):
                await self._read(max(0, session.started_at + START_TIMEOUT - anyio.current_time()))
            if self._transport is None:
                log.warning("%s: using the default until a server answers: %s", self.path, session.last_error)
        value, _, refused, _ = self._state
        if refused is not None and (value is ... or refused.stat is None):
            raise refused.error
        if value is ...:
            raise NoNode(self.path, "create the znode, or pass a default")

    async def _follow(self) -> None:
        """Repeat `_watch` on each connection, until the client is closed."""
        session = self._client.session
        try:
            while not session.is_closed:
                if session.transport is not self._transport:
                    self._mark_stale()
                async with anyio.create_task_group() as tasks:
                    if session.transport is not None:
                        tasks.start_soon(repeat_until_closed, self._watch)
                    await session.states.wait_changed()
                    tasks.cancel_scope.cancel()
        finally:
            self._mark_stale()
            for reader in self._readers:
                reader.close()

    async def _watch(self) -> None:
        """Set a watch, read the znode if it has changed, and wait for the watch or for the next check."""
        stat, watch = None, Watch()  # this watch never fires
        try:
            with suppress(NoAuth):
                stat, watch = await self._client.exists_and_watch(self.path)
            if not self._state.is_live or stat != (self._znode and self._znode.stat):
                await self._read()
            self._unchanged = watch
            with anyio.move_on_after(CHECK_INTERVAL):
                await watch.wait()
        except CoordError:
            self._mark_stale()
            raise
        finally:
            self._unchanged = None
            watch.cancel()

    def _shows(self, zxid: int) -> bool:
        """Return whether the state has all writes up to `zxid`, which the client has seen in an answer or an event."""
        if self._transport is None or self._transport is not self._client.session.transport:
            return False
        is_unchanged = self._state.is_live and self._unchanged is not None and not self._unchanged.has_fired
        return is_unchanged or self._zxid >= zxid

    async def _read(self, timeout: float | None = None, *, needed: int | None = None) -> None:
        """Read the znode, and store the result. `timeout`: seconds to wait for a connection.

        With `needed`, the read of another task is enough if it has shown the writes up to that zxid.
        """
        session = self._client.session
        while True:
            with suppress(ClusterReset):
                await session.wait_connected(timeout)
                async with self._reading:
                    if needed is not None and self._shows(needed):
                        return
                    transport, zxid = session.transport, session.seen_zxid
                    if transport is not self._transport:
                        await self._client.sync(self.path)  # the server may lag behind the value that is known
                    result = await self._fetch()
                    if transport is not None and transport is session.transport:
                        self._transport, self._zxid = transport, zxid
                        self._store(result)
                        return

    async def _fetch(self) -> Znode | NoNode | NoAuth:
        try:
            return await self._client.get(self.path)
        except (NoNode, NoAuth) as error:
            return error

    def _store(self, result: Znode | NoNode | NoAuth) -> None:
        """Publish the result of a read, if it differs from the previous result."""
        known, self._znode = self._znode, result if isinstance(result, Znode) else None
        value, stat, refused, was_live = self._state
        if isinstance(result, NoAuth):
            if refused is None or refused.stat is not None:
                log.warning("%s: keeping the last value: the ACL does not let this client read the znode", self.path)
                self._publish(ConfigState(value, stat, RejectedData(b"", None, result), is_live=False))
        elif isinstance(result, NoNode):
            if known is not None or not was_live:
                self._publish(ConfigState(value if self._default is ... else self._default, None, None, is_live=True))
        elif known is None or (known.data, known.stat.mzxid) != (result.data, result.stat.mzxid):
            self._publish(self._parsed(result))
        elif not was_live:
            self._publish(self._state._replace(is_live=True))

    def _parsed(self, znode: Znode) -> ConfigState[T]:
        """Return the state for a new version of the znode."""
        data, stat = znode
        try:
            return ConfigState(call_application(self._parse, data), stat, None, is_live=True)
        except Exception as error:  # `parse` may raise anything for invalid data
            kind = type(error).__name__  # the error's text may quote the data, which may be secret
            message = "%s: ignored version %d, which cannot be parsed: %s; `config.refused.error` has the reason"
            log.warning(message, self.path, stat.version, kind)
            return self._state._replace(refused=RejectedData(data, stat, error), is_live=True)

    def _mark_stale(self) -> None:
        if self._state.is_live:
            self._publish(self._state._replace(is_live=False))

    def _publish(self, state: ConfigState[T]) -> None:
        if state.is_live != self._state.is_live:
            self._since = anyio.current_time()
        self._state = state
        for reader in self._readers:
            reader.put_over_oldest(state)


class _ConfigCopy(NamedTuple):
    """A configuration as a `Copy`."""

    cache: ConfigCache[Any]

    def is_behind(self, zxid: int) -> bool:
        return not self.cache._shows(zxid)

    async def catch_up(self, zxid: int) -> None:
        try:
            await self.cache._read(needed=zxid)
        except ApiError as error:
            if isinstance(error, TEMPORARY):
                raise
            log.warning("%s: keeping the last value, which may be outdated: %s", self.cache.path, error)
            self.cache._mark_stale()


def parser_for(
    path: str, kind: object, parse: Callable[[bytes], Any] | None, converter: Converter | None
) -> Callable[[bytes], Any]:
    """Return the function that converts the data, for the arguments of `Client.config`. Raises `TypeError`."""
    if inspect.isroutine(kind) or isinstance(kind, partial):
        raise TypeError(f"{path}: the second argument is the type of the value; pass a function as `parse=`")
    if parse is None:
        return partial(codec_for(path, kind, converter).decode, path)
    if kind is not bytes or converter is not None:
        raise TypeError(f"{path}: `parse` replaces the type and the converter; pass only one of them")
    if not callable(parse):
        raise wrong_type("parse", parse, "a function that takes bytes")
    if inspect.iscoroutinefunction(parse) or inspect.iscoroutinefunction(type(parse).__call__):
        raise TypeError(f"{path}: `parse` must be a plain function, without `async`")
    return parse


@scope_function
async def config(
    client: BaseClient, path: str, parse: Callable[[bytes], Any], default: object
) -> AsyncIterator[ConfigCache[Any]]:
    """Open a configuration: see `Client.config`."""
    client.session.require_own_loop()
    client.session.chroot.to_server(path)  # refuses an invalid path, also during an outage
    cache = ConfigCache(client=client, path=path, parse=parse, default=default)
    try:
        await cache._start()
        async with running(client, cache._follow):
            with client.session.copies.including(_ConfigCopy(cache), path):
                yield cache
    finally:
        cache._is_open = False
