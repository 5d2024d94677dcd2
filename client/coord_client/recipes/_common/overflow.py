"""Checks that stop a recipe when ZooKeeper's sequence numbers overflow. coord's numbers do not overflow.

ZooKeeper's counter stays at 2147483647. Each later sequential znode gets that number again, or a negative number if
other creates are in progress. Such numbers are neither unique nor ordered.

The recipes could order their znodes by `czxid` instead. But the contenders of kazoo and Curator would not follow that
order, and would take a lock that our client holds.
"""

from contextlib import suppress
from typing import Final

from coord_client._operations.base_client import BaseClient
from coord_protocol.errors import BadArguments, NoAuth
from coord_protocol.paths import OVERFLOW_SEQUENCE

RESERVE: Final = 1_000_000
"""Sequence numbers that are left for all creates between `require_numbers_left` and the end of the caller's write."""

_USED_UP: Final = (
    "ZooKeeper has used up the sequence numbers below this znode; use another path, or delete the znode when it has no"
    " children"
)


def require_ordered(parent: str, number: int) -> None:
    """Raise `BadArguments` if the sequence number of a new child of `parent` is the result of an overflow."""
    if number < 0 or number == OVERFLOW_SEQUENCE:
        raise BadArguments(parent, summary=_USED_UP)


async def require_numbers_left(client: BaseClient, parent: str) -> None:
    """Raise `BadArguments` if the sequence numbers below `parent` are about to overflow. Costs one read on ZooKeeper.

    Call this before a create that cannot be undone. Nothing is checked if the client may not read `parent`.
    """
    await client.session.wait_connected()
    if client.session.has_extensions:
        return
    with suppress(NoAuth):
        if stat := await client.exists(parent):
            creates = (stat.cversion + stat.num_children) % 2**32 // 2  # `cversion` counts creates and deletes
            if creates >= OVERFLOW_SEQUENCE - RESERVE:
                raise BadArguments(parent, summary=_USED_UP)
