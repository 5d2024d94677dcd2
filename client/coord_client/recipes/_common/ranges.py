"""Read a few children in a defined order, so that the cost of a recipe does not grow with its number of znodes.

A ZooKeeper has no ranges, and lists all children instead. A range is only a short form of that list: the caller sorts
and filters both in the same way.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from coord_client._operations.base_client import BaseClient
from coord_client._session.connection import ANSWER_OFFSET, Request
from coord_client._session.watches import Change
from coord_client.recipes._common.recovery import children_and_watch
from coord_protocol.errors import NoNode
from coord_protocol.extensions import ChildOrder, ChildrenRange, ChildrenRangeRequest
from coord_protocol.requests import OpCode


class Range(NamedTuple):
    """The children of `path` that a recipe needs. `ChildrenRangeRequest` explains the fields."""

    path: str
    order: ChildOrder
    limit: int
    start: str = ""
    is_descending: bool = False
    containing: tuple[str, ...] = ()
    unless_in: str = ""

    is_expected: Callable[[str], object] = bool
    """Whether the recipe uses a name. Any other name may have displaced a needed name, so all children are listed."""


async def read_range(client: BaseClient, wanted: Range) -> list[str]:
    """Return the names in a range, and possibly other children, in any order. A missing znode has no children."""
    try:
        names = await _ask_coord(client, wanted, None)
        if names is None:
            names = await _without_excluded(client, wanted, await client.get_children(wanted.path))
    except NoNode:
        return []
    return names


async def read_range_and_watch(client: BaseClient, wanted: Range) -> tuple[list[str], Change]:
    """Like `read_range`, and watch for the next change of the children of `wanted.path`, or for its creation."""
    change = Change()
    try:
        with suppress(NoNode):
            if (names := await _ask_coord(client, wanted, change)) is not None:
                return names, change
        change.cancel()
        names, change = await children_and_watch(client, wanted.path)
        return await _without_excluded(client, wanted, names), change
    except BaseException:
        change.cancel()
        raise


async def _ask_coord(client: BaseClient, wanted: Range, change: Change | None) -> list[str] | None:
    """Return None if all children must be listed."""
    session = client.session
    await session.wait_connected()
    if not session.has_extensions:
        return None
    full, excluded = session.chroot.to_server(wanted.path), wanted.unless_in
    record = ChildrenRangeRequest(
        full,
        change is not None,
        wanted.order,
        wanted.is_descending,
        wanted.start,
        wanted.limit,
        "/".join(wanted.containing),
        excluded and session.chroot.to_server(excluded),
    )
    request = Request(OpCode.CHILDREN_RANGE, record.encode(), full, is_repeatable=True, watch=change)
    found = ChildrenRange.decode((await session.call(request)).frame, ANSWER_OFFSET)
    return None if found.is_cut or not all(map(wanted.is_expected, found.names)) else found.names


async def _without_excluded(client: BaseClient, wanted: Range, names: list[str]) -> list[str]:
    if names and wanted.unless_in:
        with suppress(NoNode):
            return list(set(names).difference(await client.get_children(wanted.unless_in)))
    return names
