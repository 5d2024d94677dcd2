"""Read znodes as they were at one moment: scan the present, and then undo all changes since that moment.

The scan has seen some of the changes that were made while it ran, and has missed others. That does not matter, because
the oldest change of a znode after the moment has the znode as it was at that moment.

A time stands for the last change that is not later.
"""

from collections.abc import Callable
from contextlib import suppress

from coord.admin.history.pages import Bound, Coverage, HistoryReader, Selection
from coord.admin.history.results import Moment, PastChange, PastZnode
from coord.admin.history.scanning import OnStep, all_paths, is_left_out, scan
from coord_protocol.errors import HistoryCompacted, NoAuth, NoNode
from coord_protocol.extensions import HistoryScope
from coord_protocol.paths import parent_of, split
from coord_protocol.records import EventType


class _Undo:
    """The result of a scan, from which changes are taken back, the newest first."""

    def __init__(self, znodes: dict[str, PastZnode]) -> None:
        self.znodes = znodes
        self._exact: set[str] = set()
        """Paths whose `Stat` is known to count all changes of children that are still to be undone."""

    def take_back(self, change: PastChange) -> None:
        path, old = change.path, change.old
        if old is None:
            self.znodes.pop(path, None)
        elif change.type != EventType.NONE:
            self.znodes[path] = old
        elif later := self.znodes.get(path):  # the record of a new ACL has no data
            self.znodes[path] = PastZnode(later.data, old.stat._replace(data_length=later.stat.data_length), old.acl)
        self._exact.add(path)
        if change.type in (EventType.CREATED, EventType.DELETED) and path != "/":
            self._uncount(parent_of(path), change)

    def _uncount(self, path: str, change: PastChange) -> None:
        """Take the creation or deletion of a child out of the `Stat` of `path`, unless the scan has missed it."""
        parent = self.znodes.get(path)
        if parent is None or (path not in self._exact and change.zxid > parent.stat.pzxid):
            return
        cversion, children = parent.stat.cversion - 1, parent.stat.num_children + (1 if change.old else -1)
        pzxid = change.zxid - 1 if cversion else parent.stat.czxid
        stat = parent.stat._replace(cversion=cversion, num_children=children, pzxid=pzxid)
        self.znodes[path] = parent._replace(stat=stat)
        self._exact.add(path)


class _Rewind:
    """The changes from the end of a scan back to a moment. `start` is a zxid from before the scan."""

    def __init__(self, reader: HistoryReader, selection: Selection, start: int, moment: Bound) -> None:
        self._reader = reader
        self._selection = selection
        self._start = self._fetched = start
        self._moment = moment
        self._recent: list[PastChange] = []
        """Changes after `start`, the oldest first. They are undone whatever their times are."""

    async def fetch_recent(self) -> None:
        """Fetch the latest changes. A long scan does this in between, because the history may be short."""
        newest = self._reader.client.session.lineage.zxid
        changes: list[PastChange] = []
        await self._read(changes.append, newest, Bound(self._fetched))
        self._recent += reversed(changes)
        self._fetched = newest

    async def run(self, take: Callable[[PastChange], object]) -> None:
        """Pass all changes to `take`, the newest first. Raises `HistoryCompacted` and `NoAuth` if some are missing."""
        await self.fetch_recent()
        for change in reversed(self._recent):
            take(change)
        await self._read(take, self._start, self._moment)

    async def _read(self, take: Callable[[PastChange], object], newest: int, since: Bound) -> None:
        _require_all(self._selection.path, await self._reader.read(self._selection, take, newest=newest, since=since))


def _require_all(path: str, coverage: Coverage) -> None:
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
    """Return the znodes at a moment by path; see `ClusterHistory.read`. None stands for the present.

    Without `needs_data`, a dropped value is no error.
    """
    client, start = reader.client, await reader.present(path)
    moment = Bound(start) if at is None else await reader.bound(path, "at", at)
    start = max(start, moment.zxid)
    rewind = _Rewind(reader, Selection(path, HistoryScope.SUBTREE if recursive else HistoryScope.ZNODE), start, moment)

    async def after_step(count: int) -> None:
        await rewind.fetch_recent()
        if on_step:
            await on_step(count)

    with client.session.lineage.pinned(path):
        scanned = await scan(
            client, path, follows=all_paths if recursive else None, with_acls=with_acls, on_step=after_step
        )
        own = {} if recursive else dict(scanned)
        await rewind.run(_Undo(scanned).take_back)
        if not recursive and path in scanned and scanned[path].stat.cversion:
            # The counters of a parent also depend on the changes of its children, whose data is not needed.
            children = Selection(path, HistoryScope.CHILDREN, max_data_bytes=0)
            with suppress(NoAuth):
                await _Rewind(reader, children, start, moment).run(_Undo(own).take_back)
                if path in own and own[path].stat.mzxid == scanned[path].stat.mzxid:
                    scanned[path] = scanned[path]._replace(stat=own[path].stat)
    found = {
        each: znode if with_acls else znode._replace(acl=None)
        for each, znode in sorted(scanned.items())
        if not is_left_out(client, path, each)
    }
    for each, znode in found.items():
        if (needs_data and znode.is_data_dropped) or (with_acls and znode.acl is None):
            part = f"large value of {znode.stat.data_length:,} bytes" if znode.is_data_dropped else "long ACL"
            raise HistoryCompacted(
                each, f"the history has dropped this {part} to save space; choose a later moment, or use a backup"
            )
    return found


async def read_children(reader: HistoryReader, path: str, at: Moment) -> list[str]:
    """Return the sorted names of a znode's children at a moment. Raises `NoNode`."""
    client, start = reader.client, await reader.present(path)
    moment = await reader.bound(path, "at", at)
    rewind = _Rewind(reader, Selection(path, HistoryScope.CHILDREN, max_data_bytes=0), max(start, moment.zxid), moment)
    names: set[str] = set()
    exists = False

    def take_back(change: PastChange) -> None:
        nonlocal exists
        if change.path == path:
            exists = change.old is not None
        elif change.old is None:
            names.discard(split(change.path)[1])
        else:
            names.add(split(change.path)[1])

    with client.session.lineage.pinned(path):
        with suppress(NoNode):
            names.update(await client.get_children(path, in_pages=True))
            exists = True
        await rewind.run(take_back)
    if not exists:
        raise NoNode(path, summary="the znode did not exist at that moment")
    return sorted(names)
