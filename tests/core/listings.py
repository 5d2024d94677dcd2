"""Build parent znodes, and decode the listings of their children."""

from msgspec.structs import replace

from coord.core.frontend.handlers.listings import Listing
from coord.core.state.znodes.acl import OPEN
from coord.core.state.znodes.znode import Znode
from coord_protocol.requests import GetChildrenResponse


def parent(children: dict[str, None], zxid: int = 1) -> Znode:
    empty = Znode.new(b"", OPEN, zxid=0, time_ms=0)
    return replace(empty, pzxid=zxid, creates=len(children), children=children or None, child_count=len(children))


def children_of(path: str, names: list[str]) -> dict[str, None]:
    return {f"{path.rstrip('/')}/{name}": None for name in names}


def listed(listing: Listing) -> list[str]:
    return GetChildrenResponse.decode(listing.encoded()).children
