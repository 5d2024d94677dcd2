"""A number that many clients can add to.

    visits = Counter(client, "/visits")
    added = await visits.add(1)
    print(added.previous, added.value)

    load = Counter(client, "/load", default=0.0)    # floats, because the default is a float

The number is stored as text in the znode's data, in the format of kazoo's `Counter`, so that kazoo's clients can use
the same counter. A znode without data has the default value. Curator's counters are binary (4 or 8 bytes) and are
refused.

Expiry: with `ttl`, the servers delete the znode when it had no addition for that many seconds, and the counter has its
default value again. coord looks for such znodes every 10 s; ZooKeeper every minute, and only with
`extendedTypesEnabled`. The addition that creates the znode sets the znode's ttl. For a rate limit, put the number of
the time window into the path.

Lost replies: each `add` counts once, because its transaction also writes a receipt
(`coord_client._operations.receipts`). If the session expires, or no server is reached, before the outcome is known,
`add` raises `SessionExpired` or `ConnectionLost` with `definite` False: the addition may have been applied. Session
expiry: has no other effect, because the znode is persistent. Fairness: `add` reads the number and writes it back only
if it has not changed. After a collision, the clients take turns, so the cost of an addition does not grow with their
number (`coord_client.recipes._common.turns`). On ZooKeeper, a client pauses instead, and may have to try any number of
times. Calls of `add` on one `Counter` object run one after the other, in call order.
"""

from contextlib import suppress
from typing import Final, Generic, NamedTuple, TypeVar, overload

import anyio

from coord_client._operations.base_client import BaseClient
from coord_client._operations.policies import crdt_type
from coord_client._operations.transaction import Check, Delete, Op, Set, fencing
from coord_client._runtime.retry import until_answered
from coord_client.recipes._common.contenders import ContenderNode
from coord_client.recipes._common.turns import Turn
from coord_protocol.arguments import require_optional_seconds, require_type
from coord_protocol.errors import BadVersion, ExtensionError, LocalProtocolError, MarshallingError, NodeExists, NoNode

Number = TypeVar("Number", int, float)

# Seconds. The random pause after a collision is at most FIRST_PAUSE, about the duration of a write. The maximum doubles
# with each further collision up to LONGEST_PAUSE. With 100 writers, about every fifth write then still collides.
FIRST_PAUSE: Final = 0.002
LONGEST_PAUSE: Final = 0.1


class Added(NamedTuple, Generic[Number]):
    """Result of `add`: the new `value` and the `previous` value. No other addition happened between the two values."""

    value: Number
    previous: Number


class Counter(Generic[Number]):
    """A number in a znode, with exactly-once additions; see the module docstring.

    `client` is an open client, and `path` is the counter's znode. `default` is the initial value; its type is the type
    of the number. `ttl`: seconds without an addition after which the servers delete the znode; None: never.
    """

    @overload
    def __init__(
        self: "Counter[int]", client: BaseClient, path: str, *, default: int = ..., ttl: float | None = ...
    ) -> None: ...
    @overload
    def __init__(
        self: "Counter[float]", client: BaseClient, path: str, *, default: float, ttl: float | None = ...
    ) -> None: ...

    def __init__(self, client: BaseClient, path: str, *, default: int | float = 0, ttl: float | None = None) -> None:
        require_type("default", default, int, float)
        require_optional_seconds(ttl=ttl)
        self._kind: type[Number] = type(default)  # type: ignore[assignment]  # the overloads ensure it
        self.path = path
        self.default: Number = self._kind(default)
        self._client = client
        self._ttl = ttl
        self._add_lock = anyio.Lock()

    async def value(self) -> Number:
        """Return the number, or the default if the znode does not exist.

        Raises `MarshallingError` if the znode's data is not a number.
        """
        try:
            return (await self._read())[0]
        except NoNode:
            return self.default

    async def add(self, amount: Number, *, fence: Check | None = None) -> Added[Number]:
        """Add `amount`, which may be negative. Creates the znode and its parents if they are missing.

        `fence`: see `Held.fence`.
        """
        amount = self._number(amount)
        try_add = self._try_add if self._ttl is None else self._try_add_pinned
        pause = FIRST_PAUSE
        async with self._add_lock, Turn(self._client, self.path) as turn:
            while True:
                try:
                    return await try_add(turn, amount, *fencing(fence))
                except NoNode:
                    await self._refuse_crdt_subtree()  # a znode that is created in a CRDT subtree cannot be deleted
                    await until_answered(self._create)
                except ExtensionError:
                    await self._refuse_crdt_subtree()
                    raise
                except BadVersion:
                    if turn.is_available:
                        await turn.wait()
                    else:
                        await anyio.sleep(self._client.session.rng.uniform(0, pause))
                        pause = min(2 * pause, LONGEST_PAUSE)

    async def _try_add(self, turn: Turn, amount: Number, *more: Op) -> Added[Number]:
        previous, version = await self._read()
        value = previous + amount
        await turn.commit(Set(self.path, repr(value).encode(), version), *more, home=self.path)
        return Added(value, previous)

    async def _try_add_pinned(self, turn: Turn, amount: Number, *more: Op) -> Added[Number]:
        """Add `amount` while an ephemeral child keeps the counter's znode from expiring.

        Otherwise the znode could expire after the read, and a new znode could reach the same version before the write.
        """
        pin = ContenderNode(self._client, self.path, self._client.session.unique_name(), "", needed=self.path)
        try:
            added = await self._try_add(turn, amount, Delete(await pin.ensure_created()), *more)
            pin.forget()
            return added
        finally:
            await pin.leave()

    async def _refuse_crdt_subtree(self) -> None:
        if await crdt_type(self._client, self.path) is not None:
            remedy = "use `client.crdt.counter` in a subtree with type=counter, or choose another path"
            raise ExtensionError(self.path, f"the recipe `Counter` does not work in a CRDT subtree; {remedy}") from None

    async def _create(self) -> None:
        if self._ttl is None:
            await self._client.ensure_path(self.path)
            return
        with suppress(NodeExists):
            await self._client.create(self.path, ttl=self._ttl, make_parents=True)

    async def _read(self) -> tuple[Number, int]:
        data, stat = await self._client.get(self.path)
        if not data:
            return self.default, stat.version
        try:
            return self._kind(data.decode("ascii")), stat.version
        except ValueError:
            raise MarshallingError(self.path, f"{data!r} is not {self._kind.__name__}") from None

    def _number(self, number: int | float) -> Number:
        if self._kind is int and not isinstance(number, int):
            raise LocalProtocolError(
                f"{self.path}: the counter holds integers; to use {number!r}, pass a float as its default"
            )
        return self._kind(number)
