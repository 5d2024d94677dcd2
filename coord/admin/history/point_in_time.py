"""Read znodes as they were at one moment: scan the present, and then undo all changes since that moment.

The scan has seen some of the changes that were made while it ran, and has missed others. That does not matter, because
the oldest change of a znode after the moment has the znode as it was at that moment.

If the moment is a time, it means the state after the last change at or before that time.
"""

from collections.abc import Callable
from contextlib import suppress

from coord.admin.history.pages import Bound, Coverage, HistoryReader, Selection
from coord.admin.history.results import Moment, PastChange, PastZnode
from coord.admin.history.scanning import OnStep, all_paths, is_excluded_system_znode, scan
from coord_protocol.errors import HistoryCompacted, NoAuth, NoNode
from coord_protocol.extensions.history import HistoryScope
from coord_protocol.paths import parent_of, split
from coord_protocol.records import EventType


class _Undo:
    """The result of a scan, in which changes are undone from the newest to the oldest."""

    def __init__(self, znodes: dict[str, PastZnode]) -> None:
        self.znodes = znodes
        self._paths_with_exact_stat: set[str] = set()
        """Paths whose `Stat` is known to count all changes of children that are still to be undone."""

    def undo(self, change: PastChange) -> None:
        """Restore the znode, and its parent's child counters, to their state before `change`."""
        path = change.path
        old = change.old
        if old is None:  # the change created the znode
            self.znodes.pop(path, None)
        elif change.type != EventType.NONE:
            self.znodes[path] = old
        elif later := self.znodes.get(path):  # the record of a new ACL has no data
            stat = old.stat._replace(data_length=later.stat.data_length)
            self.znodes[path] = PastZnode(later.data, stat, old.acl)
        self._paths_with_exact_stat.add(path)

        if change.type in (EventType.CREATED, EventType.DELETED) and path != "/":
            self._undo_child_change(parent_of(path), change)

    def _undo_child_change(self, path: str, change: PastChange) -> None:
        """Take the creation or deletion of a child out of the `Stat` of `path`, unless the scan has missed it."""
        parent = self.znodes.get(path)
        if parent is None:
            return
        was_missed_by_scan = path not in self._paths_with_exact_stat and change.zxid > parent.stat.pzxid
        if was_missed_by_scan:
            return

        was_deletion = change.old is not None
        num_children = parent.stat.num_children + 1 if was_deletion else parent.stat.num_children - 1
        cversion = parent.stat.cversion - 1
        # The zxid of the previous child change is unknown, so `pzxid` is only an upper bound.
        pzxid = change.zxid - 1 if cversion else parent.stat.czxid
        stat = parent.stat._replace(cversion=cversion, num_children=num_children, pzxid=pzxid)
        self.znodes[path] = parent._replace(stat=stat)
        self._paths_with_exact_stat.add(path)


class _Rewind:
    """The changes from the end of a scan back to a moment. `start` is a zxid from before the scan."""

    def __init__(self, reader: HistoryReader, selection: Selection, start: int, moment: Bound) -> None:
        self._reader = reader
        self._selection = selection
        self._start = start
        self._fetched_until = start
        self._moment = moment
        self._recent: list[PastChange] = []
        """Changes after `start`, the oldest first. They are undone whatever their times are."""

    async def fetch_recent(self) -> None:
        """Fetch the latest changes. A long scan calls this after each step, before the history drops them."""
        newest = self._reader.client.session.lineage.zxid
        changes: list[PastChange] = []
        await self._read(changes.append, newest, Bound(self._fetched_until))
        self._recent += reversed(changes)
        self._fetched_until = newest

    async def run(self, take: Callable[[PastChange], object]) -> None:
        """Pass all changes to `take`, the newest first. Raises `HistoryCompacted` and `NoAuth` if some are missing."""
        await self.fetch_recent()
        for change in reversed(self._recent):
            take(change)
        await self._read(take, self._start, self._moment)

    async def _read(self, take: Callable[[PastChange], object], newest: int, since: Bound) -> None:
        coverage = await self._reader.read(self._selection, take, newest=newest, since=since)
        require_complete(self._selection.path, coverage)


def require_complete(path: str, coverage: Coverage) -> None:
    """Raise `HistoryCompacted` or `NoAuth` if a read of the history has missed changes."""
    if gap := coverage.gap:
        begin = f"zxid {gap.zxid}, {gap.time.isoformat(timespec='milliseconds')}"
        if gap.is_clock_jump:
            raise HistoryCompacted(path, f"the cluster's clock was set at {begin}; choose a later time, or a zxid")
        raise HistoryCompacted(path, f"the history begins at {begin}; choose a later moment, or use a backup")
    if coverage.is_filtered:
        raise NoAuth(path, "it hides some of the changes since that moment; use credentials that may read all znodes")


async def read_znodes(
    reader: HistoryReader,
    path: str,
    at: Moment | None,
    *,
    recursive: bool,
    with_acls: bool,
    needs_data: bool = True,
    on_step: OnStep | None = None,
) -> dict[str, PastZnode]:
    """Return the znodes as they were at the moment `at`, or at present if `at` is None. See `ClusterHistory.read`.

    If `needs_data` is false, a value that the history has dropped is not an error.
    """
    client = reader.client
    present = await reader.read_current_zxid(path)
    moment = Bound(present) if at is None else await reader.resolve_bound(path, "at", at)
    start = max(present, moment.zxid)
    scope = HistoryScope.SUBTREE if recursive else HistoryScope.ZNODE
    rewind = _Rewind(reader, Selection(path, scope), start, moment)

    async def after_step(count: int) -> None:
        await rewind.fetch_recent()
        if on_step:
            await on_step(count)

    with client.session.lineage.pinned(path):
        # Scan the present, and undo the changes since the moment.
        follows = all_paths if recursive else None
        znodes = await scan(
            client, path, follows=follows, with_acls=with_acls, on_step=after_step, timers=reader.timers
        )
        as_scanned = {} if recursive else dict(znodes)
        await rewind.run(_Undo(znodes).undo)

        once_had_children = path in znodes and znodes[path].stat.cversion != 0
        if not recursive and once_had_children:
            # The first pass left out the children, but the znode's `Stat` counts their creations and deletions. A
            # second pass undoes those too. It reads no data, so only its `Stat` is used.
            children = Selection(path, HistoryScope.CHILDREN, max_data_bytes=0)
            with_children = _Undo(as_scanned)
            with suppress(NoAuth):
                await _Rewind(reader, children, start, moment).run(with_children.undo)
                recounted = with_children.znodes.get(path)
                if recounted is not None and recounted.stat.mzxid == znodes[path].stat.mzxid:
                    znodes[path] = znodes[path]._replace(stat=recounted.stat)

    result = {}
    for znode_path, znode in sorted(znodes.items()):
        if not is_excluded_system_znode(client, path, znode_path):
            _require_not_dropped(znode_path, znode, needs_data=needs_data, needs_acl=with_acls)
            result[znode_path] = znode if with_acls else znode._replace(acl=None)
    return result


def _require_not_dropped(path: str, znode: PastZnode, *, needs_data: bool, needs_acl: bool) -> None:
    """Raise `HistoryCompacted` if the history has dropped a part of the znode that the caller needs."""
    lacks_data = needs_data and znode.is_data_dropped
    lacks_acl = needs_acl and znode.acl is None
    if lacks_data or lacks_acl:
        part = f"large value of {znode.stat.data_length:,} bytes" if znode.is_data_dropped else "long ACL"
        raise HistoryCompacted(
            path, f"the history has dropped this {part} to save space; choose a later moment, or use a backup"
        )


async def read_children(reader: HistoryReader, path: str, at: Moment) -> list[str]:
    """Return the sorted names of a znode's children at a moment. Raises `NoNode`."""
    client = reader.client
    present = await reader.read_current_zxid(path)
    moment = await reader.resolve_bound(path, "at", at)
    start = max(present, moment.zxid)
    rewind = _Rewind(reader, Selection(path, HistoryScope.CHILDREN, max_data_bytes=0), start, moment)
    names: set[str] = set()
    exists = False

    def undo(change: PastChange) -> None:
        nonlocal exists
        if change.path == path:
            exists = change.old is not None
            return
        _, name = split(change.path)
        if change.old is None:
            names.discard(name)
        else:
            names.add(name)

    with client.session.lineage.pinned(path):
        with suppress(NoNode):
            names.update(await client.get_children(path, in_pages=True))
            exists = True
        await rewind.run(undo)
    if not exists:
        raise NoNode(path, summary="the znode did not exist at that moment")
    return sorted(names)
