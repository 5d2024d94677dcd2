"""One replicated object. It is the only record of a mapping, so `coord_client.recipes.replicated` applies."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any, Final, Generic, TypeVar

from cattrs import Converter

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Check
from coord_client._runtime.callbacks import CallbackArgument
from coord_client._runtime.misuse import scope_function
from coord_client.recipes.queue._producer import DEFAULT_PRIORITY
from coord_client.recipes.replicated._draft import AnyQueue, Draft
from coord_client.recipes.replicated._mapping import Replicated, replicated
from coord_client.recipes.replicated._records import RecordType
from coord_protocol.arguments import wrong_type

V = TypeVar("V")
R = TypeVar("R")
J = TypeVar("J")

KEY: Final = "value"


class ValueDraft(CallbackArgument, Generic[V]):
    """The value as the function of an update sees it. The function may assign `value`, or change that object."""

    __slots__ = ("_default", "_draft")

    def __init__(self, draft: Draft[V], default: Callable[[], V]) -> None:
        self._draft = draft
        self._default = default

    @property
    def value(self) -> V:
        """A private copy of the value. If there is no stored value yet, the update stores the default."""
        if KEY not in self._draft:
            self._draft[KEY] = self._default()
        return self._draft[KEY]

    @value.setter
    def value(self, value: V) -> None:
        self._draft[KEY] = value

    def put(self, queue: AnyQueue[J], value: J, priority: int = DEFAULT_PRIORITY, *, delay: float = 0.0) -> None:
        """Add an item with `value` to `queue`, in the transaction of this update.

        The queue must belong to the same client. `Queue.put` explains `priority` and `delay`.
        """
        self._draft.put(queue, value, priority, delay=delay)


class ReplicatedValue(Generic[V]):
    """This process's replica of one object. `Client.replicated_value` opens it, and any number of tasks may use it.

    The methods have the guarantees and the errors of the methods of `Replicated`.
    """

    def __init__(self, mapping: Replicated[V], default: Callable[[], V]) -> None:
        self.path: str = mapping.path
        """Path of the znode whose child `value` has the JSON."""
        self._mapping = mapping
        self._default = default

    @property
    def value(self) -> V:
        """A new copy of the value, from memory; the default before the first update."""
        return self._value_in(self._mapping)

    @property
    def is_live(self) -> bool:
        """Whether the replica follows the changes. Without a connection, it keeps its value."""
        return self._mapping.is_live

    async def sync(self, *, timeout: float | None = None) -> None:
        """Wait until `value` includes all writes that were committed before this call, or for `timeout` seconds."""
        await self._mapping.sync(timeout=timeout)

    async def wait(self, condition: Callable[[V], object], *, timeout: float | None = None) -> V:
        """Wait until `condition` is true for the value, and return that value. Values may be skipped.

        Raises `WaitTimeout` after `timeout` seconds.
        """
        return self._value_in(await self._mapping.wait(lambda each: condition(self._value_in(each)), timeout=timeout))

    async def update(
        self, function: Callable[[ValueDraft[V]], R], *, fence: Check | None = None, timeout: float | None = None
    ) -> R:
        """Call `function` with a `ValueDraft`, commit its changes atomically, and return its result.

        `Replicated.update` explains `fence`, `timeout` and the errors.
        """
        if not callable(function):
            raise wrong_type("function", function, "a function that takes a draft")
        return await self._mapping.update(
            lambda draft: function(ValueDraft(draft, self._default)), fence=fence, timeout=timeout
        )

    async def set(self, value: V, *, fence: Check | None = None, timeout: float | None = None) -> None:
        """Replace the value by `value`. `Replicated.update` explains `fence`, `timeout` and the errors."""
        await self._mapping.set(KEY, value, fence=fence, timeout=timeout)

    def __repr__(self) -> str:
        return repr(self._mapping)

    def _value_in(self, records: Replicated[V] | Mapping[str, V]) -> V:
        return records[KEY] if KEY in records else self._default()


@scope_function
async def replicated_value(
    client: BaseClient, path: str, kind: Any, default: Any, converter: Converter | None
) -> AsyncIterator[ReplicatedValue[Any]]:
    """Open a replica: see `Client.replicated_value`."""
    record_type: RecordType[Any] = RecordType(path, kind, converter)
    if default is ...:
        try:
            default = kind()
        except (TypeError, ValueError) as error:
            raise TypeError(f"{path}: {kind!r} has no default ({error}); pass `default`") from error
    data = record_type.encode(KEY, default)
    record_type.require_round_trip(KEY, default, data)
    async with replicated(client, path, kind, converter) as mapping:
        yield ReplicatedValue(mapping, lambda: record_type.decode(KEY, data))
