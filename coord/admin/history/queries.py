"""The operations of `Admin.history`."""

from math import inf

from coord.admin.history.pages import ALL_DATA, HistoryReader, Selection
from coord.admin.history.point_in_time import read_children, read_znodes
from coord.admin.history.results import History, Moment, PastChange, PastZnode, Tenure
from coord.admin.history.tenures import read_tenures
from coord_protocol.arguments import require_type
from coord_protocol.extensions.history import HistoryScope


class ClusterHistory:
    """Answers questions about the past: who held a lock, what changed, and what a znode contained.

    Get this object from `Admin.history`.

    The methods take *moments*. A moment is one of:

    - an `int`: a zxid.
    - a `datetime`: a time, which is local if it has no time zone.
    - a `timedelta`: that long ago.

    A moment in the future raises `ValueError`, except that `until` may be a future time.

    Times refer to the cluster's time, which follows the leader's clock. If that clock was set, a query by time cannot
    reach back beyond the jump, and reports a gap. A query by zxid still reaches the earlier changes.

    A query covers all writes that were acknowledged before the call, unless a client with `read_only` is connected to a
    server without a quorum.

    All methods raise `NoAuth` if the client may not read `path`, and `ExtensionUnavailable` if the server is a
    ZooKeeper.
    """

    def __init__(self, reader: HistoryReader) -> None:
        self._reader = reader
        self._client = reader.client

    def __repr__(self) -> str:
        return f"<history through {self._client!r}>"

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
        """List the past changes of a znode or a subtree, with their authors and their old and new values.

        For example, to print the changes of the last hour:

            history = await admin.history.changes("/config", since=timedelta(hours=1), recursive=True)
            for change in history.items:
                print(change.time, change.type.name, change.path)

        Check `gap` and `is_filtered` in the result before you conclude that nothing has changed. An old, large value
        may be missing; see `PastZnode.is_data_dropped`.

        Arguments:

        - `path`: the znode. It does not have to exist.
        - `since`: return only changes after this moment. Defaults to the beginning of the history.
        - `until`: return only changes up to and including this moment. Defaults to now.
        - `recursive`: include the changes of all descendants.
        - `only_ephemeral`: include only znodes that a session or lease owns.
        - `limit`: return at most this many changes, keeping the newest. By default there is no limit.
        - `max_data_bytes`: truncate each old and new value to this many bytes. By default, values are complete.

        Returns the changes, the oldest first.
        """
        _require_valid_limit(path, "limit", limit, minimum=1)
        _require_valid_limit(path, "max_data_bytes", max_data_bytes, minimum=0)
        if max_data_bytes is None:
            max_data_bytes = ALL_DATA
        scope = HistoryScope.SUBTREE if recursive else HistoryScope.ZNODE
        selection = Selection(path, scope, only_ephemeral, max_data_bytes)

        changes: list[PastChange] = []
        coverage, zxid = await self._reader.read_period(selection, changes.append, since, until, limit or inf)
        changes.reverse()
        return History(changes, coverage.gap, coverage.is_filtered, zxid)

    async def holders(
        self, path: str, *, since: Moment | None = None, until: Moment | None = None, recursive: bool = False
    ) -> History[Tenure]:
        """Find out who held a lock, an election's leadership or a semaphore's permits during a period.

        For example, to print the holders of the last day:

            history = await admin.history.holders("/locks/report", since=timedelta(days=1))
            for tenure in history.items:
                print(tenure.name, tenure.since, tenure.until)

        The locks of kazoo and Curator are recognized too, and their elections appear as locks. Curator's `LeaderLatch`,
        and the semaphores, parties and services of both libraries, appear as plain ephemeral znodes.

        If `is_filtered` is set in the result, a contender may be listed although it only waited for a hidden holder.

        A persistent znode that is named like a contender blocks the lock, but is not listed as a holder. Once it has
        been deleted, its waiters are listed as if it had never existed.

        Arguments:

        - `path`: path of the recipe, or of any ephemeral znode, such as a key of a lease.
        - `since`: start of the period. Defaults to the beginning of the history.
        - `until`: end of the period. Defaults to now.
        - `recursive`: include the holders of everything below `path`, which reads all znodes of the subtree. This is
          required for a queue, partitions, a periodic job, and the registered records of a replicated state.

        Returns one `Tenure` for each holder, with its real beginning and end even if they lie outside of the period.
        Contenders that only waited are left out, and so are the workers of a periodic job that began no run, unless
        they lost its lock.
        """
        current_zxid, start, end = await self._reader.resolve_period(path, since, until)
        with self._client.session.lineage.pinned(path):
            return await read_tenures(
                self._reader, path, current_zxid=current_zxid, since=start, until=end, recursive=recursive
            )

    async def read(
        self, path: str, *, at: Moment, recursive: bool = False, with_acls: bool = False
    ) -> dict[str, PastZnode]:
        """Read a znode or a subtree as it was at a past moment.

        For example, to see a value as it was two hours ago:

            znodes = await admin.history.read("/config", at=timedelta(hours=2))
            print(znodes["/config"].data)

        `Stat.pzxid` is only an upper bound if children were created or deleted later. Without `recursive`, the `Stat`
        fields about children can be from a later time if ACLs hide a child. A CRDT znode can show writes that are not
        merged yet, because these writes are not in the history.

        Arguments:

        - `path`: the znode.
        - `at`: the moment.
        - `recursive`: include all descendants, as of the same moment. The servers' own znodes in /zookeeper are left
          out.
        - `with_acls`: also read the ACLs.

        Returns the znodes by path. The result is empty if `path` did not exist at that moment.

        Raises:

        - `HistoryCompacted`: the server's history begins after `at`, or has dropped a large value of that moment.
        - `NoAuth`: ACLs hide a znode, or one of its changes since that moment.
        """
        return await read_znodes(self._reader, path, at, recursive=recursive, with_acls=with_acls)

    async def children(self, path: str, *, at: Moment) -> list[str]:
        """List the children that a znode had at a past moment.

        Arguments:

        - `path`: the znode.
        - `at`: the moment.

        Returns the names of the children, sorted.

        Raises:

        - `NoNode`: `path` did not exist at that moment.
        - `HistoryCompacted`: the server's history begins after `at`.
        - `NoAuth`: ACLs hide the znode, or one of the changes since that moment.
        """
        return await read_children(self._reader, path, at)


def _require_valid_limit(path: str, name: str, value: int | None, *, minimum: int) -> None:
    """Raise an error unless the argument `name` is None, or a 32-bit integer of at least `minimum`."""
    require_type(name, value, int, optional=True)
    if value is not None and not minimum <= value < 2**31:
        raise ValueError(f"{path}: {name} must be from {minimum} to {2**31 - 1}, not {value}")
