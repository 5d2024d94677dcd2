"""The children of a znode in pages, with or without their data."""

from typing import Final

from coord_protocol.jute import Record, boolean, buffer, int32, int64, pathname, ustring


class ChildrenPageRequest(Record):
    """List one page of a znode's children. `before` is `ChildrenPage.older` of the previous page.

    The newest children come first, unless the server has loaded them from a snapshot. The order therefore differs
    between servers, and a client must begin again with the first page after a reconnect.
    """

    path: pathname
    before: int64


class ChildrenPage(Record):
    """One page of a znode's children. A later page may repeat names.

    `older`: the position at which the next page begins, or 0 after the last page.
    """

    names: list[ustring]
    older: int32


class ReadChildrenRequest(Record):
    """Read one page of a znode's children with their data, in descending order of their names.

    `before`: the last name of the previous page, or "" for the first page. Like the history of changes, the page lacks
    the writes to CRDT znodes that the log has not merged yet.

    `omits_data`: whether to list only the names. If the znode has unmerged children, the page is then empty and has
    `has_more`, and the client must use `childrenPage`.
    """

    path: pathname
    before: ustring
    omits_data: boolean


HIDDEN_MZXID: Final = -1
"""Value in `ChildrenData.mzxids` for a child that the client may not read."""


class ChildrenData(Record):
    """One page of children: their `names`, their `data`, and the `Stat.mzxid` of each child.

    A child that the client may not read has no data, and the mzxid -1. With `omits_data`, `data` and `mzxids` are
    empty.
    """

    names: list[ustring]
    data: list[buffer]
    mzxids: list[int64]
    has_more: boolean
