"""The ways to replicate data that the tour compares. Each has a subtree, in which every client writes its own znode.

A client's n-th successful write sets its znode to n, or adds 1 to its CRDT counter. Each value therefore equals the
number of writes that it contains, and a reader can tell whether a write is missing.
"""

from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from coord.admin import Admin
from coord_client import Client

MAX_AGE: Final = 1.0  # seconds


async def _set(client: Client, path: str, number: int) -> None:
    await client.set(path, b"%d" % number)


async def _get(client: Client, path: str) -> int:
    znode = await client.get(path)
    return int(znode.data)


async def _get_recent(client: Client, path: str) -> int:
    read = await client.reads("any", max_age=MAX_AGE).get(path)
    return int(read.value.data)


async def _get_linearizable(client: Client, path: str) -> int:
    read = await client.reads("linearizable").get(path)
    return int(read.value.data)


async def _add_to_counter(client: Client, path: str, number: int) -> None:
    await client.crdt.counter(path).add(1)


async def _read_counter(client: Client, path: str) -> int:
    return await client.crdt.counter(path).value()


class Choice(NamedTuple):
    """One way to write and read."""

    name: str
    policy: str = "reads=session"
    write: Callable[[Client, str, int], Awaitable[None]] = _set
    """Function that makes a client's n-th write, given the client, the path and n."""

    read: Callable[[Client, str], Awaitable[int]] = _get
    """Function that returns the number of writes that the znode at a path contains."""

    def path(self, member: int) -> str:
        """Return the znode to which the client of this member writes."""
        return f"/tour-{self.name}/{member}"

    async def prepare(self, client: Client, members: list[int]) -> None:
        """Create the subtree, with a znode for each member.

        The initial data `+0` means 0 in both kinds of znodes: as a plain number, and as an addition to a CRDT counter.
        """
        await Admin(client).set_policy(f"/tour-{self.name}", self.policy)
        for member in members:
            await client.create(self.path(member), b"+0", make_parents=True)


CHOICES: Final = (
    Choice("plain"),
    Choice("recent", read=_get_recent),
    Choice("linearizable", read=_get_linearizable),
    Choice("chain", policy="kind=chain"),
    Choice("crdt", policy="kind=crdt type=counter", write=_add_to_counter, read=_read_counter),
)
