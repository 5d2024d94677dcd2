"""A number that many clients can add to.

    visits = client.counter("/visits")
    added = await visits.add(1)
    print(added.previous, added.value)

    load = client.counter("/load", default=0.0)     # floats, because the default is a float

The number is stored as text in the znode's data, in the format of kazoo's `Counter`, so that kazoo's clients can use
the same counter. A znode without data has the default value. Curator's counters are binary (4 or 8 bytes) and are
refused.

Expiry: with `ttl`, the servers delete the znode when it had no addition for that many seconds, and the counter has its
default value again. The servers look for such znodes every 10 s. The addition that creates the znode sets the znode's
ttl. For a rate limit, put the number of the time window into the path.

The servers compute the sum, so an addition is one request, however many clients add. It counts exactly once, like any
other write. `add` needs coord's servers.
"""

from typing import Generic, NamedTuple, TypeVar

from coord_client._checks import Check
from coord_client._operations.base_client import BaseClient
from coord_client._operations.parents import Parent, commit_below
from coord_client._operations.policies import crdt_type
from coord_client._operations.transaction import Extension, fencing
from coord_client._runtime.misuse import made_by
from coord_protocol.arguments import require_optional_seconds, require_type
from coord_protocol.errors import ExtensionError, InvalidRecord, MarshallingError, NoNode
from coord_protocol.extensions import MAX_NUMBER_LENGTH, AddRequest
from coord_protocol.paths import validate_path
from coord_protocol.requests import CreateMode, OpCode

Number = TypeVar("Number", int, float)


class Added(NamedTuple, Generic[Number]):
    """Result of `add`: the new `value` and the `previous` value. No other addition happened between the two values."""

    value: Number
    previous: Number


@made_by("client.counter(path)")
class Counter(Generic[Number]):
    """A number in a znode, with exactly-once additions. `Client.counter` returns it."""

    def __init__(self, *, client: BaseClient, path: str, default: int | float, ttl: float | None) -> None:
        require_type("default", default, int, float)
        require_optional_seconds(ttl=ttl)
        self._kind: type[Number] = type(default)  # type: ignore[assignment]  # see the overloads of `Client.counter`
        validate_path(path)
        self.path = path
        """Path of the counter's znode."""
        self.default: Number = self._kind(default)
        """Value of the counter before the first addition."""
        self._client = client
        mode = CreateMode.PERSISTENT if ttl is None else CreateMode.PERSISTENT_WITH_TTL
        self._znode = Parent(path, mode=mode, ttl_ms=round((ttl or 0) * 1000))

    async def value(self) -> Number:
        """Return the number, or the default if the znode does not exist.

        Raises `InvalidRecord` if the znode's data is not a number.
        """
        try:
            data, _ = await self._client.get(self.path)
        except NoNode:
            return self.default
        try:
            return self._kind(data) if data else self.default
        except ValueError:
            raise InvalidRecord(self.path, f"{data[:MAX_NUMBER_LENGTH]!r} is not {self._kind.__name__}") from None

    async def add(self, amount: Number, *, fence: Check | None = None) -> Added[Number]:
        """Add `amount`, which may be negative. Creates the znode and its parents if they are missing.

        `fence`: see `Held.fence`. Raises `InvalidRecord` if the znode's data is not a number, and `BadArguments` if
        the sum would have more than 64 characters.
        """
        amount = self._number(amount)
        texts = repr(amount), repr(self.default)
        if max(map(len, texts)) > MAX_NUMBER_LENGTH:
            raise ValueError(f"{self.path}: a number has at most {MAX_NUMBER_LENGTH} characters")
        addition = Extension(self.path, OpCode.ADD, lambda full: AddRequest(full, *texts, self._kind is float))
        await self._client.session.require_extensions(f"{self.path}: a counter needs coord's servers")
        try:
            results, _ = await commit_below(self._client, self._znode, [addition, *fencing(fence)])
        except MarshallingError:
            raise InvalidRecord(self.path, f"its data is not {self._kind.__name__}") from None
        except ExtensionError:
            if await crdt_type(self._client, self.path) is None:
                raise
            remedy = "use `client.crdt.counter` in a subtree with type=counter, or choose another path"
            raise ExtensionError(self.path, f"`client.counter` does not work in a CRDT subtree; {remedy}") from None
        previous = self._kind(str(results[0]))
        return Added(previous + amount, previous)

    def _number(self, number: int | float) -> Number:
        if self._kind is int and not isinstance(number, int):
            raise ValueError(f"{self.path}: the counter holds integers; to use {number!r}, pass a float as its default")
        return self._kind(number)
