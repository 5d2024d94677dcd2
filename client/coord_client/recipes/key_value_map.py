"""A mapping whose entries are the children of one znode. Reads are from memory, writes go to the servers.

    from coord_client.recipes.codec import JSON

    async with KeyValueMap(client, "/limits", codec=JSON) as limits:
        await limits.set("mail/hour", 100)
        assert limits["mail/hour"] == 100                  # own writes are visible at once
        assert await limits.compare_and_set("mail/hour", 100, 200)
        async with limits.changes() as changes:
            async for change in changes:                   # first the existing entries, then LIVE, then changes
                print(change.kind, change.key, change.old, change.new)
                break

Any `str` is a valid key: `escape` converts it to a valid znode name. Values are bytes, or what a codec converts to
bytes: `STR` or `JSON` of `coord_client.recipes.codec`, or your own. Znodes that the codec cannot decode, or whose names
`escape` cannot produce, are not in the map; `refused` lists these znodes, and also the znodes that the client may not
read. Such a key does not count as missing: its change is UNREADABLE, and a lookup (`[]`, `get`, `in`) raises
`MarshallingError` or `NoAuth`.

Reads are as fresh as in a `TreeCache` (`coord_client.recipes.tree_cache`), on which this class is based: an entry never
returns to an older state. After a connection loss, the map keeps its entries, with `is_live` False, until it has read
all of them again.

A write returns when the map shows the written value or a newer value. If the connection is lost after the server's
reply, but before the map shows the value, the write waits for the next connection. If there is no connection within the
client's `retry_timeout`, the write returns anyway, and the map shows the value once it is live again. Session expiry
deletes nothing, because the entries are persistent znodes.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import suppress
from enum import Enum
from types import TracebackType
from typing import Any, Final, Generic, Literal, NamedTuple, TypeVar, overload
from urllib.parse import unquote_to_bytes

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Check, Create, Delete, Op, Set, fencing
from coord_client._runtime.callbacks import call_application
from coord_client._runtime.misuse import async_only, scope_function
from coord_client._runtime.streams import Stream
from coord_client._session.watches import DEFAULT_STREAM_SIZE
from coord_client._znode import Znode
from coord_client.recipes._common import fenced
from coord_client.recipes._common.feed import Feed
from coord_client.recipes.codec import BYTES, Codec
from coord_client.recipes.subtree import ChangeKind, TreeChange
from coord_client.recipes.tree_cache import TreeCache
from coord_protocol.errors import (
    BadVersion,
    ConnectionLost,
    MarshallingError,
    NoAuth,
    NodeExists,
    NoNode,
)
from coord_protocol.paths import is_valid_path, join, split

V = TypeVar("V")


class Absent(Enum):
    """The type of `ABSENT`."""

    ABSENT = "absent"


ABSENT: Final = Absent.ABSENT
"""Stands for a missing entry. `compare_and_set` accepts it for both values, and so can also create and delete
entries."""


class MapChange(NamedTuple, Generic[V]):
    """A change of a `KeyValueMap`; `kind` is its `ChangeKind`.

    `key` is "" for LIVE and STALE. `old` is None for ADDED. `new` is None except for ADDED and CHANGED.
    """

    kind: ChangeKind
    key: str
    old: V | None
    new: V | None


class RejectedEntry(NamedTuple):
    """A child of the map's znode that is not a valid entry."""

    znode: Znode | None
    """None if the client may not read the znode."""
    reason: str
    """Why the znode is not a valid entry."""


class _Undecodable(NamedTuple):
    reason: str


def escape(key: str) -> str:
    """Convert a key to a znode name: percent-encode, as UTF-8, the characters that a znode name cannot contain.

    These are `/`, the characters that `coord_protocol.paths` lists, `%` itself, and the dots of "." and "..". The empty
    key becomes a single `%`.

    >>> escape("mail/hour"), escape("100 %"), escape("grün"), escape(".."), escape("")
    ('mail%2Fhour', '100 %25', 'grün', '%2E%2E', '%')
    """
    if not key:
        return "%"
    if key in {".", ".."}:
        return key.replace(".", "%2E")
    return "".join(each if _is_allowed_in_name(each) else _percent(each) for each in key)


def _is_allowed_in_name(character: str) -> bool:
    return character == "." or (character != "%" and is_valid_path(f"/{character}"))


def _percent(character: str) -> str:
    return "".join(f"%{byte:02X}" for byte in character.encode("utf-8", "surrogatepass"))


def unescape(name: str) -> str | None:
    """Convert a valid znode name back to its key. Return None if `escape` never produces this name.

    >>> unescape("mail%2Fhour"), unescape("%"), unescape("mail%2fhour"), unescape("%zz")
    ('mail/hour', '', None, None)
    """
    if "%" not in name:
        return name
    try:
        key = "" if name == "%" else unquote_to_bytes(name).decode("utf-8", "surrogatepass")
    except UnicodeDecodeError:
        return None
    return key if escape(key) == name else None


@async_only
class KeyValueMap(Generic[V]):
    """A mapping that is stored in the children of a znode; see the module docstring.

    `client` is an open client, and `path` is the parent of the entries. `codec` converts the values to bytes. The map
    supports `map[key]`, `in`, `len` and iteration.

    Outside of the scope (`async with`), reads and writes raise `LocalProtocolError`. Do not modify values that were
    read from the map.
    """

    @overload
    def __init__(self: KeyValueMap[bytes], client: BaseClient, path: str) -> None: ...
    @overload
    def __init__(self, client: BaseClient, path: str, *, codec: Codec[V]) -> None: ...
    def __init__(self, client: BaseClient, path: str, *, codec: Codec[Any] = BYTES) -> None:
        self.path = path
        self._client = client
        self._codec: Codec[V] = codec
        self._values: dict[str, V] = {}
        self._refused: dict[str, RejectedEntry] = {}
        self._feed: Feed[MapChange[V]] = Feed(client, path, keeps_all=True)
        self._cache = TreeCache(client, path, depth=1, on_change=self._on_change, on_close=self._feed.close)

    # Reads.

    def __getitem__(self, key: str) -> V:
        """Return the value of `key`. Raises `KeyError`."""
        if key not in self:
            raise KeyError(key)
        return self._values[key]

    def get(self, key: str) -> V | None:
        """Return the value of `key`, or None if there is no such entry."""
        return self._values[key] if key in self else None

    def __contains__(self, key: str) -> bool:
        self._cache.require_open()
        if key in self._values:
            return True
        name = escape(key)
        path = join(self.path, name)
        if path in self._cache:  # raises `NoAuth`
            raise MarshallingError(path, self._refused[name].reason)
        return False

    def __len__(self) -> int:
        self._cache.require_open()
        return len(self._values)

    def __iter__(self) -> Iterator[str]:
        """Iterate over a copy of the current keys, sorted."""
        return iter(self.keys())

    def keys(self) -> list[str]:
        """Current keys, sorted."""
        self._cache.require_open()
        return sorted(self._values)

    def values(self) -> list[V]:
        """Current values, sorted by key."""
        return [self._values[key] for key in self.keys()]

    def items(self) -> list[tuple[str, V]]:
        """Current entries, sorted by key. `dict(map.items())` is a consistent copy of the map at one time."""
        return [(key, self._values[key]) for key in self.keys()]

    @property
    def refused(self) -> dict[str, RejectedEntry]:
        """Children of the map's znode that are not valid entries, by znode name."""
        self._cache.require_open()
        return dict(self._refused)

    @property
    def is_live(self) -> bool:
        """Whether the watch is active and all changes missed before have been read."""
        return self._cache.is_live

    @property
    def since(self) -> float:
        """Time at which `is_live` last changed, on the clock of `anyio.current_time()`."""
        return self._cache.since

    @scope_function
    async def changes(self, *, size: int = DEFAULT_STREAM_SIZE) -> AsyncIterator[Stream[MapChange[V]]]:
        """`async with map.changes() as changes: async for change in changes: …`

        Yields one ADDED for each key, in order, then LIVE or STALE, then the changes. A reader that is more than `size`
        changes behind gets `WatchOverflow`; it can then call `changes` again.
        """
        existing = [MapChange(ChangeKind.ADDED, key, None, self[key]) for key in self]
        kind = ChangeKind.LIVE if self.is_live else ChangeKind.STALE
        async with self._feed.open([*existing, MapChange(kind, "", None, None)], size) as changes:
            yield changes

    # Writes.

    async def set(self, key: str, value: V, *, fence: Check | None = None) -> None:
        """Write `value` to the entry `key`, and create the entry if it does not exist. `fence`: see `Held.fence`."""
        path, data = self._path(key), self._codec.encode(value)
        is_written = False
        if key not in self._values:
            with suppress(NoAuth):  # the entry may exist already, and the ACL may allow us only to change it
                is_written = await self._create(path, data, fence)
        while not is_written:
            try:
                await fenced.write(self._client, Set(path, data), fence)
                is_written = True
            except NoNode:
                is_written = await self._create(path, data, fence)
        await self._wait_until_visible(path)

    async def delete(self, key: str, *, fence: Check | None = None) -> bool:
        """Delete the entry `key`. Return False if it did not exist. `fence`: see `Held.fence`."""
        path = self._path(key)
        is_deleted = True
        try:
            await fenced.write(self._client, Delete(path), fence)
        except NoNode:
            is_deleted = False
        await self._wait_until_visible(path)
        return is_deleted

    async def update(self, entries: Mapping[str, V], *, fence: Check | None = None) -> None:
        """Create or overwrite all `entries` in one transaction. Their total size must be below 1 MiB.

        `fence`: see `Held.fence`.
        """
        data_of = {self._path(key): self._codec.encode(value) for key, value in entries.items()}
        existing = {self._path(key) for key in entries if key in self._values}
        while data_of:
            operations: list[Op] = [
                Set(path, data) if path in existing else Create(path, data) for path, data in data_of.items()
            ]
            try:
                await self._client.multi([*operations, *fencing(fence)])
                break
            except (NoNode, NodeExists) as error:
                if isinstance(error, NodeExists):
                    existing.add(error.path)
                elif error.path in existing:
                    existing.remove(error.path)
                else:
                    await self._client.ensure_path(self.path)
        await self._wait_until_visible(*data_of)

    async def compare_and_set(
        self,
        key: str,
        expected: V | Literal[Absent.ABSENT],
        value: V | Literal[Absent.ABSENT],
        *,
        fence: Check | None = None,
    ) -> bool:
        """Write `value` to `key` if the current value equals `expected` (by `==`). Return False if it differs.

        `ABSENT` means no entry, for both arguments. The comparison uses the value on the servers, not the value in the
        map: False means that the value differed from `expected` at some time during this call.

        `fence`: see `Held.fence`.
        """
        path = self._path(key)
        data = ABSENT if value is ABSENT else self._codec.encode(value)
        is_current = False
        while True:
            found = await self._find(path)
            if self._matches(found, expected):
                if await self._replace(path, found, data, fence):
                    await self._wait_until_visible(path)
                    return True
            elif is_current:
                return False
            await self._client.sync(path)  # the server that we read from may lag behind
            is_current = True

    async def _find(self, path: str) -> Znode | None:
        try:
            return await self._client.get(path)
        except NoNode:
            return None

    def _matches(self, found: Znode | None, expected: V | Literal[Absent.ABSENT]) -> bool:
        if found is None or expected is ABSENT:
            return found is None and expected is ABSENT
        value = self._decoded(found.data)
        return not isinstance(value, _Undecodable) and value == expected

    async def _replace(
        self, path: str, found: Znode | None, data: bytes | Literal[Absent.ABSENT], fence: Check | None
    ) -> bool:
        """Write or delete the entry if it has not changed since `found` was read. Otherwise return False."""
        try:
            if found is None:
                return data is ABSENT or await self._create(path, data, fence)
            operation = Delete(path, found.stat.version) if data is ABSENT else Set(path, data, found.stat.version)
            await fenced.write(self._client, operation, fence)
        except (BadVersion, NoNode):
            return False
        return True

    async def _create(self, path: str, data: bytes, fence: Check | None) -> bool:
        """Create the entry. Return False if it already exists."""
        try:
            await fenced.create(self._client, path, data, fence)
        except NodeExists:
            return False
        return True

    async def _wait_until_visible(self, *paths: str) -> None:
        """Wait until the map shows a write that the servers have confirmed."""
        try:
            await self._cache.refresh(*paths)
        except ConnectionLost:
            return  # the write returns anyway: see the module docstring

    def _path(self, key: str) -> str:
        self._cache.require_open()
        return join(self.path, escape(key))

    # Scope.

    async def __aenter__(self) -> KeyValueMap[V]:
        """Return when all entries are read. Raises `ConnectionLost`."""
        await self._cache.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._cache.__aexit__(kind, error, trace)

    # Updates.

    def _on_change(self, change: TreeChange) -> None:
        if change.kind in {ChangeKind.LIVE, ChangeKind.STALE}:
            self._feed.publish(MapChange(change.kind, "", None, None))
        elif change.path != self.path:
            _, name = split(change.path)
            self._on_entry(name, change)
        elif change.kind in {ChangeKind.ADDED, ChangeKind.REMOVED}:
            self._refused.clear()  # entries of an unreadable map are read again, or were deleted with it

    def _on_entry(self, name: str, change: TreeChange) -> None:
        self._refused.pop(name, None)
        key = unescape(name)
        if key is None:
            if change.kind is not ChangeKind.REMOVED:
                self._refused[name] = RejectedEntry(change.new, "the znode's name is not a valid key")
            return
        kind = ChangeKind.CHANGED if key in self._values else ChangeKind.ADDED
        old = self._values.pop(key, None)
        if change.kind is ChangeKind.REMOVED:
            self._feed.publish(MapChange(ChangeKind.REMOVED, key, old, None))
            return
        new = _Undecodable(NoAuth.summary) if change.new is None else self._decoded(change.new.data)
        if isinstance(new, _Undecodable):
            self._refused[name] = RejectedEntry(change.new, new.reason)
            self._feed.publish(MapChange(ChangeKind.UNREADABLE, key, old, None))
        else:
            self._values[key] = new
            self._feed.publish(MapChange(kind, key, old, new))

    def _decoded(self, data: bytes) -> V | _Undecodable:
        try:
            return call_application(self._codec.decode, data)
        except Exception as error:  # a codec may raise anything for invalid data: report it in `refused`
            return _Undecodable(f"the codec refuses it: {error!r}")
