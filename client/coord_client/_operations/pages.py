"""Lists that a server sends in pages, because the whole list may be too long for one reply.

The pages may show different states. The list has each item that existed during the whole call, and no item twice. A
znode of a lease may be missing if a client tried to delete it meanwhile, in a multi that failed.
"""

from contextlib import suppress
from typing import Self

from coord_client._session.request import ANSWER_OFFSET, Request
from coord_client._session.session import Session
from coord_protocol.errors import NoLease, NotReadOnly
from coord_protocol.extensions.children import ChildrenData, ChildrenPage, ChildrenPageRequest, ReadChildrenRequest
from coord_protocol.extensions.status import LeaseInfo, LeaseInfoRequest, LeaseListRequest, LeaseListResponse
from coord_protocol.requests import GetChildren2Response, GetChildrenRequest, OpCode


class ChildPages:
    """An iterator over the names of a znode's children, one list for each page.

    A page has at most 1,000 names. A child may be listed again after deletions of other children, and after a
    reconnect. A ZooKeeper sends the whole list as one page. The iteration raises `NoNode`.
    """

    def __init__(self, session: Session, server_path: str) -> None:
        self._session = session
        self._server_path = server_path
        self._before: int | None = 0
        """Cursor of the next page; None after the last page."""
        self._connection_number = 0
        """Value of `Session.connections` when the first page was requested."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[str]:
        if self._before is None:
            raise StopAsyncIteration

        session = self._session
        server_path = self._server_path
        await session.wait_connected()
        if not session.has_extensions:
            body = GetChildrenRequest(server_path, watch=False).encode()
            answer = await session.call(Request(OpCode.GET_CHILDREN2, body, server_path, is_repeatable=True))
            self._before = None
            return GetChildren2Response.decode(answer.frame, ANSWER_OFFSET).children

        is_first_page = self._before == 0
        if is_first_page:
            self._connection_number = session.connections
        body = ChildrenPageRequest(server_path, self._before).encode()
        answer = await session.call_extension(Request(OpCode.CHILDREN_PAGE, body, server_path, is_repeatable=True))
        page = ChildrenPage.decode(answer.frame, ANSWER_OFFSET)
        # Another server, or a restarted one, may have the children in another order, so the listing begins again.
        is_cursor_valid = is_first_page or session.connections == self._connection_number
        self._before = (page.older or None) if is_cursor_valid else 0
        return page.names

    async def read_all(self) -> list[str]:
        """Return the names of all children, each once. Call this instead of iterating.

        A multi that deletes a child and then fails makes that child the newest, so later pages skip it. Therefore a
        long list is read in the order of the names, although the server must build an index for that.
        """
        names = await anext(self)
        if self._before is None:  # there is only one page
            return names

        with suppress(NotReadOnly):  # a read-only server may refuse readChildren, but it applies no multi either
            ordered_names = await self._read_by_name()
            if ordered_names is not None:
                return ordered_names

        async for page in self:
            names += page
        return list(dict.fromkeys(names))

    async def _read_by_name(self) -> list[str] | None:
        """Return the names of all children in ascending order.

        Return None for a CRDT znode whose children have no index. No multi can change such a znode.
        """
        children = await read_children(self._session, self._server_path, omits_data=True)
        return None if children is None else children.names[::-1]


async def read_children(session: Session, server_path: str, *, omits_data: bool) -> ChildrenData | None:
    """Return all pages of readChildren as one page; None for a CRDT znode whose children have no index."""
    children = ChildrenData([], [], [], has_more=False)
    while True:
        # Pages come in descending order. Otherwise the loop would follow a producer of sequential znodes forever.
        last_name = children.names[-1] if children.names else ""
        body = ReadChildrenRequest(server_path, last_name, omits_data).encode()
        answer = await session.call(Request(OpCode.READ_CHILDREN, body, server_path, is_repeatable=True))
        page = ChildrenData.decode(answer.frame, ANSWER_OFFSET)
        children.names += page.names
        children.data += page.data
        children.mzxids += page.mzxids
        if not page.has_more:
            return children
        if not page.names:  # an empty page with `has_more` means that there is no index
            return None


async def read_leases(session: Session, kind: str, found: list[LeaseInfo], *, with_znodes: bool) -> None:
    """Append all leases of a kind to `found`, each with at most one page of its znodes.

    If the call is cancelled, `found` keeps the pages that were read.
    """
    after = 0
    while True:
        body = LeaseListRequest(kind, after, not with_znodes).encode()
        answer = await session.call_extension(Request(OpCode.LEASE_LIST, body, is_repeatable=True))
        page = LeaseListResponse.decode(answer.frame, ANSWER_OFFSET)
        found += page.leases
        if not page.has_more or not page.leases:
            return
        after = page.leases[-1].lease_id


async def read_lease(session: Session, lease_id: int, before: int = 0, *, with_znodes: bool) -> LeaseInfo:
    """Return a lease with at most one page of its znodes. Raises `NoLease`.

    `before`: `older_znodes` of the previous page, or 0 for the first page.
    """
    body = LeaseInfoRequest(lease_id, before, not with_znodes).encode()
    answer = await session.call_extension(Request(OpCode.LEASE_INFO, body, is_repeatable=True))
    return LeaseInfo.decode(answer.frame, ANSWER_OFFSET)


async def add_older_znodes(session: Session, info: LeaseInfo) -> None:
    """Read the remaining pages of `info.znodes`.

    If the lease ends meanwhile, or the call is cancelled, `info` stays as it is.
    """
    pages = [info]
    try:
        while before := pages[-1].older_znodes:
            page = await read_lease(session, info.lease_id, before, with_znodes=True)
            pages.append(page)
    except NoLease:
        return

    oldest_first = [path for page in reversed(pages) for path in page.znodes]
    info.znodes = list(dict.fromkeys(oldest_first))
    info.older_znodes = 0
    info.is_filtered = any(page.is_filtered for page in pages)
