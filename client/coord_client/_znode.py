"""The result of reading a znode."""

from typing import NamedTuple

from coord_protocol.records import Stat


class Znode(NamedTuple):
    """The `data` and the `stat` of a znode, as read together."""

    data: bytes
    stat: Stat
