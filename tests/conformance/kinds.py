"""The kinds of subtrees. A rule numbers its writes to a znode from 1, and asks the kind for their data."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from coord.admin import Admin
from coord_client import Client


def _text(number: int) -> bytes:
    return b"text %d" % number


def _number(number: int) -> bytes:
    return b"%d" % number


def _addition(number: int) -> bytes:
    return b"+%d" % number


def _sum(number: int) -> bytes:
    return _number(sum(range(number + 1)))


def _nothing(number: int) -> bytes:
    return b""


@dataclass(frozen=True, slots=True)
class Kind:
    name: str

    policy: str
    """Data of the policy znode; "" for a subtree without a policy."""

    data: Callable[[int], bytes] = _text
    """Return the data of the write with this number."""

    shown: Callable[[int], bytes] = _text
    """Return what a read shows after all writes up to this number, each applied once."""

    @property
    def root(self) -> str:
        """Path of the subtree. The kinds have different roots, so that one cluster can have all of them."""
        return f"/app/{self.name}"

    async def prepare(self, client: Client) -> None:
        """Create the root of the subtree, and set its policy."""
        await client.ensure_path(self.root)
        if self.policy:
            await Admin(client).set_policy(self.root, self.policy)

    def __str__(self) -> str:
        return self.name


KINDS: Final = (
    Kind("plain", ""),
    Kind("any", "reads=any"),
    Kind("linearizable", "reads=linearizable"),
    Kind("chain", "kind=chain"),
    Kind("counter", "kind=crdt type=counter", _addition, _sum),
    Kind("max", "kind=crdt type=max", _number, _number),
    Kind("register", "kind=crdt type=register"),
    Kind("set", "kind=crdt type=set", _nothing, _nothing),
)
