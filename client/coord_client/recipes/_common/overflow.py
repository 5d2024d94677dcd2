"""A check that stops a recipe when ZooKeeper's sequence numbers overflow. coord's numbers do not overflow.

ZooKeeper's counter stays at 2147483647. Each later sequential znode gets that number again, or a negative number if
other creates are in progress. Such numbers are neither unique nor ordered.

The recipes could order their znodes by `czxid` instead. But the contenders of kazoo and Curator would not follow that
order, and would take a lock that our client holds.
"""

from typing import Final

from coord_protocol.errors import BadArguments
from coord_protocol.paths import OVERFLOW_SEQUENCE

_USED_UP: Final = (
    "ZooKeeper has used up the sequence numbers below this znode; use another path, or delete the znode when it has no"
    " children"
)


def require_ordered(parent: str, number: int) -> None:
    """Raise `BadArguments` if the sequence number of a new child of `parent` is the result of an overflow."""
    if number < 0 or number == OVERFLOW_SEQUENCE:
        raise BadArguments(parent, summary=_USED_UP)
