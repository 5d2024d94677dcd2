"""A watched value: the parsed data of one znode, kept up to date in memory.

    import json

    async with ConfigCache(client, "/config/app", parse=json.loads, default={}) as config:
        limit = config.value.get("limit", 10)              # from memory, at any time
        await client.put("/config/app", b'{"limit": 20}', make_parents=True)
        async with config.changes() as changes:
            async for state in changes:                    # the current state, then each newer one
                if state.value.get("limit") == 20:
                    break

If `parse` raises an error, `value` keeps the last valid value, and `refused` holds the rejected data and the error
until a valid value is read. If the znode is deleted, `value` is the default again; without a default, the last valid
value stays, with `stat` None. If the client may no longer read the znode, the value stays, and `refused` has `NoAuth`.
Both refusals are also logged as warnings (`coord_client._runtime.logs`).

When the connection or the session is lost, the value stays, `is_live` is False, and `since` is the time of the loss.
After the reconnect, the znode is read again, and then `is_live` is True. This class uses a `TreeCache` of depth 0.
`coord_client.recipes.tree_cache` describes how stale a live value may be, and which watch is used.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from enum import Enum
from types import TracebackType
from typing import Any, Final, Generic, Literal, NamedTuple, TypeVar, overload

from coord_client._operations.base_client import BaseClient
from coord_client._runtime.callbacks import call_application
from coord_client._runtime.logs import log
from coord_client._runtime.misuse import async_only, scope_function
from coord_client._runtime.streams import Stream
from coord_client.recipes import ChangeKind, TreeChange
from coord_client.recipes._common.feed import Feed
from coord_client.recipes.tree_cache import TreeCache, require_open
from coord_protocol.errors import NoAuth, NoNode
from coord_protocol.records import Stat

__all__ = ["ConfigCache", "ConfigState", "RejectedData"]

T = TypeVar("T")


class _Missing(Enum):
    MISSING = "missing"


MISSING: Final = _Missing.MISSING


class RejectedData(NamedTuple):
    """Znode data that `parse` rejected. If the client may not read the znode, `data` is empty and `stat` is None."""

    data: bytes
    stat: Stat | None
    error: Exception
    """The exception that `parse` raised, or `NoAuth`."""


class ConfigState(NamedTuple, Generic[T]):
    """The value of a `ConfigCache` and its status at one time.

    `value`, `refused` and `is_live` are the same as in `ConfigCache`.
    """

    value: T
    stat: Stat | None
    """`Stat` of the znode version that holds `value`; None if the znode does not exist or had no valid value yet."""
    refused: RejectedData | None
    is_live: bool


@async_only
class ConfigCache(Generic[T]):
    """The parsed data of one znode, kept up to date; see the module docstring.

    `client` is an open client, and `path` is the znode. `parse` converts its data to the value. Without `parse`, the
    value is the data as bytes. `parse` may raise any exception.

    Without a `default`, the znode must have a valid value when the scope is entered. Outside of the scope, each read
    raises `RuntimeError`.
    """

    @overload
    def __init__(self: ConfigCache[bytes], client: BaseClient, path: str, *, default: bytes = ...) -> None: ...
    @overload
    def __init__(self, client: BaseClient, path: str, *, parse: Callable[[bytes], T], default: T = ...) -> None: ...
    def __init__(
        self,
        client: BaseClient,
        path: str,
        *,
        parse: Callable[[bytes], Any] = bytes,
        default: Any = MISSING,
    ) -> None:
        self.path = path
        self._parse: Callable[[bytes], T] = parse
        self._default: T | Literal[_Missing.MISSING] = default
        self._value: T | Literal[_Missing.MISSING] = default
        self._stat: Stat | None = None
        self._refused: RejectedData | None = None
        self._feed: Feed[ConfigState[T]] = Feed(client, path, keeps_all=False)
        self._cache = TreeCache(client, path, depth=0, on_change=self._on_change, on_close=self._feed.close)

    @property
    def value(self) -> T:
        """Latest valid value. Raises `NoNode` if there was no valid value yet, and there is no default."""
        require_open(self._cache)
        value = self._value
        if value is MISSING:
            raise NoNode(self.path, "the znode has had no valid value yet, and there is no default")
        return value

    @property
    def stat(self) -> Stat | None:
        """`Stat` of the znode when it had `value`; None if the znode does not exist or had no valid value yet."""
        require_open(self._cache)
        return self._stat

    @property
    def version(self) -> int | None:
        """Version of the znode that holds `value`. Pass it to `set` so that a newer value is not overwritten."""
        return stat.version if (stat := self.stat) is not None else None

    @property
    def refused(self) -> RejectedData | None:
        """Current znode data and the error, if `parse` has rejected the data; otherwise None."""
        require_open(self._cache)
        return self._refused

    @property
    def is_live(self) -> bool:
        """Whether the watch is active and all changes missed before have been read."""
        return self._cache.is_live

    @property
    def since(self) -> float:
        """Time at which `is_live` last changed, on the clock of `anyio.current_time()`."""
        return self._cache.since

    @scope_function
    async def changes(self) -> AsyncIterator[Stream[ConfigState[T]]]:
        """`async with config.changes() as changes: async for state in changes: …`

        Yields the current state, then each newer one. A slow reader skips states that were replaced in the meantime,
        but always receives the newest.
        """
        async with self._feed.open([self._state_with(self.value)]) as changes:
            yield changes

    async def refresh(self) -> None:
        """Read the znode again: `value` is then at least as new as this call. Raises `ConnectionLost`."""
        await self._cache.refresh(self.path)

    async def __aenter__(self) -> ConfigCache[T]:
        """Return once the value is read. Raises `ConnectionLost`.

        Without a default, also raises `NoNode`, or the error that `parse` raised.
        """
        await self._cache.__aenter__()
        if self._value is MISSING:
            await self._cache.__aexit__(None, None, None)
            raise self._refused.error if self._refused is not None else NoNode(self.path)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._cache.__aexit__(kind, error, trace)

    def _on_change(self, change: TreeChange) -> None:
        if change.new is not None:
            data, stat = change.new
            try:
                self._value = call_application(self._parse, data)
                self._stat = stat
                self._refused = None
            except Exception as error:  # `parse` may raise anything for invalid data: report it in `refused`
                self._refused = RejectedData(data, stat, error)
                # Log only the type of the error: the error's text may quote the data, which may be secret.
                log.warning(
                    "%s: ignored version %d, which cannot be parsed: %s", self.path, stat.version, type(error).__name__
                )
        elif change.kind is ChangeKind.UNREADABLE:
            self._refused = RejectedData(b"", None, NoAuth(self.path))
            log.warning("%s: keeping the last value: the ACL does not let this client read the znode", self.path)
        elif change.kind is ChangeKind.REMOVED:
            self._stat = None
            self._refused = None
            if self._default is not MISSING:
                self._value = self._default
        if self._value is not MISSING:
            self._feed.publish(self._state_with(self._value))

    def _state_with(self, value: T) -> ConfigState[T]:
        return ConfigState(value, self._stat, self._refused, self.is_live)
