"""The result of reading a znode."""

from typing import NamedTuple

from coord_protocol.records import Stat


class Znode(NamedTuple):
    """Data and `Stat` of a znode, as read together."""

    data: bytes
    stat: Stat
