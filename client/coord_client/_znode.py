"""The result of reading a znode."""

from typing import NamedTuple

from coord_protocol.records import Stat


class Znode(NamedTuple):
    """The result of reading a znode, such as `Client.get` returns. Both fields show the same state of the znode."""

    data: bytes
    """Content of the znode."""
    stat: Stat
    """Metadata of the znode, such as its version."""
