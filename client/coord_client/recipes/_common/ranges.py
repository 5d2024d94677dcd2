"""Read a few children in a defined order, so that the cost of a recipe does not grow with its number of znodes.

A ZooKeeper has no ranges, and lists all children instead. A range is only a short form of that list: the caller sorts
and filters both in the same way.
"""

from collections.abc import Callable
from typing import NamedTuple

from coord_client._operations.base_client import BaseClient
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_client._session.session import Session
from coord_protocol.errors import NoNode
from coord_protocol.extensions import ChildOrder, ChildrenRange, ChildrenRangeRequest
from coord_protocol.requests import OpCode


class Range(NamedTuple):
    """The children of `path` that a recipe needs, by sequence number. `ChildrenRangeRequest` explains the fields."""

    path: str
    limit: int
    start: str = ""
    is_descending: bool = False
    containing: tuple[str, ...] = ()

    is_expected: Callable[[str], object] = bool
    """Whether the recipe uses a name. Any other name may have displaced a needed name, so all children are listed."""


def range_request(session: Session, wanted: Range) -> Request:
    """Return the request for a range, which only coord's servers know."""
    full, containing = session.chroot.to_server(wanted.path), "/".join(wanted.containing)
    order = ChildOrder.SEQUENCE
    record = ChildrenRangeRequest(full, order, wanted.is_descending, wanted.start, wanted.limit, containing)
    return Request(OpCode.CHILDREN_RANGE, record.encode(), full, is_repeatable=True)


async def try_range(session: Session, wanted: Range, request: Request) -> list[str] | None:
    """Call the `range_request` of a range. Return its names, or None if all children must be listed."""
    if not session.has_extensions:
        return None
    try:
        found = ChildrenRange.decode((await session.call(request)).frame, ANSWER_OFFSET)
    except NoNode:
        return []
    return None if found.is_cut or not all(map(wanted.is_expected, found.names)) else found.names


async def read_range(client: BaseClient, wanted: Range) -> list[str]:
    """Return the names in a range, and possibly other children, in any order. A missing znode has no children."""
    await client.session.wait_connected()
    if (names := await try_range(client.session, wanted, range_request(client.session, wanted))) is not None:
        return names
    try:
        return await client.get_children(wanted.path)
    except NoNode:
        return []
