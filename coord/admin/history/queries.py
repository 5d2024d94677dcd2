"""The operations of `Admin.history`."""

from __future__ import annotations

from math import inf

from coord.admin.history.pages import ALL_DATA, HistoryReader, Selection
from coord.admin.history.point_in_time import read_children, read_znodes
from coord.admin.history.results import History, Moment, PastChange, PastZnode, Tenure
from coord.admin.history.tenures import read_tenures
from coord_protocol.arguments import require_type
from coord_protocol.extensions import HistoryScope


class ClusterHistory:
    """The past of the cluster's znodes. `Admin.history` is this object.

    A *moment* is a zxid (`int`), a time (`datetime`; local if it has no time zone), or a distance into the past
    (`timedelta`). A moment in the future raises `ValueError`, except for a time as `until`.

    Times are the cluster's time, which follows the leader's clock. After that clock was set, a query with a time has a
    gap before this jump. Zxids still reach the earlier changes.

    A query covers all writes that were acknowledged before the call, unless a client with `read_only` is connected to a
    server without a quorum.

    All methods raise `ExtensionUnavailable` on ZooKeeper. The queries raise `NoAuth` if `path` is unreadable.
    """

    def __init__(self, reader: HistoryReader) -> None:
        self._reader = reader
        self._client = reader.client

    async def changes(
        self,
        path: str,
        *,
        since: Moment | None = None,
        until: Moment | None = None,
        recursive: bool = False,
        only_ephemeral: bool = False,
        limit: int | None = None,
        max_data_bytes: int | None = None,
    ) -> History[PastChange]:
        """Return the changes of the znode `path` after `since`, up to and including `until`. It need not exist.

        `recursive`: also return the changes of all descendants. `only_ephemeral`: return only the changes of znodes
        that a session or lease owns. `limit`: return only the newest changes, at most this many. `max_data_bytes`:
        length to which the data of each version is cut.

        Check `gap` and `is_filtered` of the result before you conclude that nothing has changed. An old large
        value may be missing; see `PastZnode.is_data_dropped`.
        """
        for name, number, least in (("limit", limit, 1), ("max_data_bytes", max_data_bytes, 0)):
            require_type(name, number, int, optional=True)
            if number is not None and not least <= number < 2**31:
                raise ValueError(f"{path}: {name} must be from {least} to {2**31 - 1}, not {number}")
        scope = HistoryScope.SUBTREE if recursive else HistoryScope.ZNODE
        selection = Selection(path, scope, only_ephemeral, ALL_DATA if max_data_bytes is None else max_data_bytes)
        items: list[PastChange] = []
        coverage, zxid = await self._reader.read_period(selection, items.append, since, until, limit or inf)
        return History(items[::-1], *coverage, zxid)

    async def holders(
        self, path: str, *, since: Moment | None = None, until: Moment | None = None, recursive: bool = False
    ) -> History[Tenure]:
        """Return the holders of the lock, election or semaphore `path` at any time between `since` and `until`.

        `path` can also be any ephemeral znode, such as the znode of a lease. Contenders that have only waited are left
        out. Each tenure has its real beginning and end, also if they are outside of the period.

        The locks of kazoo and Curator are recognized too, and their elections appear as locks. Curator's `LeaderLatch`,
        and the semaphores, parties and services of both libraries, appear as plain ephemeral znodes.

        `recursive`: also return the holders of everything below `path`. A queue, partitions, a periodic job, and the
        registered records of a replicated state need it. This reads all znodes of the subtree.

        If `is_filtered` is set in the result, a contender may be listed although it waited for a hidden holder.

        A persistent znode with the name of a contender blocks its lock, but is not listed as a holder. After it has
        been deleted, the contenders that waited for it are listed as if it had never existed.
        """
        present, oldest, last = await self._reader.period(path, since, until)
        with self._client.session.lineage.pinned(path):
            return await read_tenures(self._reader, path, start=present, since=oldest, until=last, recursive=recursive)

    async def read(
        self, path: str, *, at: Moment, recursive: bool = False, with_acls: bool = False
    ) -> dict[str, PastZnode]:
        """Return the znode `path` as it was at the moment `at`, by its path. The result is empty if it did not exist.

        `recursive`: also return its descendants, all at the same moment. The servers' own znodes in /zookeeper are left
        out. `with_acls`: also return the ACLs.

        Raises `HistoryCompacted` if the server's history begins after `at`, or has dropped a large value of that
        moment. Raises `NoAuth` if ACLs hide a znode or one of its changes since then.

        `Stat.pzxid` is only an upper bound if children were created or deleted later. Without `recursive`, the fields
        about children can be from a later time if ACLs hide a child. A CRDT znode can show writes that are not merged
        yet, because these writes are not in the history.
        """
        return await read_znodes(self._reader, path, at, recursive=recursive, with_acls=with_acls)

    async def children(self, path: str, *, at: Moment) -> list[str]:
        """Return the sorted names of the children that `path` had at the moment `at`.

        Raises `NoNode` if `path` did not exist then, and the errors of `read`.
        """
        return await read_children(self._reader, path, at)
