"""The changes since a zxid, oldest first, from which a watch resumes."""

from coord_protocol.jute import Record, boolean, buffer, int32, int64, pathname, ustring
from coord_protocol.records import StatField


class ReadChangesRequest(Record):
    """Read one page of the changes at `path`. The request fails with `HistoryCompacted` if some are no longer stored.

    It also fails in that way at a change that was made while the client could not read `path`.

    `is_recursive`: whether to include all changes below `path`, or only the creations and deletions of its children.
    `after`, `skip`: the position from the previous page, or a zxid and 0. `watch`: if this is the last page, set a
    one-shot watch. Its event has the type `HISTORY_GREW`, this request's path, and the zxid of the next change.
    """

    path: pathname
    is_recursive: boolean
    after: int64
    skip: int32
    watch: boolean


class ChangeRecord(Record):
    """One change of a znode. `type` is an `EventType`. A deletion has no data, and its `stat` has no meaning.

    `time_ms`: the cluster's time at the change.
    """

    zxid: int64
    time_ms: int64
    type: int32
    path: ustring
    data: buffer
    stat: StatField


class ChangesPage(Record):
    """Changes in the order in which they were applied, and the position for the next request.

    `after`: zxid up to which this page and the earlier pages have all changes. A change with a higher zxid belongs to a
    transaction that the next page continues.

    `is_partial`: whether the page may be missing changes. That is the case if an ACL may have changed, if an ACL has
    hidden a change, or if the subtree has CRDT znodes, whose writes appear only after the log has merged them.
    """

    changes: list[ChangeRecord]
    after: int64
    skip: int32
    has_more: boolean
    is_partial: boolean
