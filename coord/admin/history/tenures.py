"""The past holders of locks, from the lifetimes of ephemeral znodes.

The znodes that exist come from a scan, and the deleted znodes from the history. Contenders are ordered by the zxids of
their creation, because sequence numbers begin again when the lock's znode is deleted.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from coord.admin import recognition as names
from coord.admin.history.holders import Lifetime, Place, places_of
from coord.admin.history.pages import Bound, Coverage, HistoryReader, Selection
from coord.admin.history.results import History, PastChange, Tenure, time_of
from coord.admin.history.scanning import all_paths, scan
from coord.admin.recognition import CURATOR_PERMITS, CURATOR_QUEUE, HoldingKind
from coord_client._operations.pages import read_lease
from coord_client._runtime.concurrency import for_each
from coord_protocol.errors import NoAuth, NoLease
from coord_protocol.extensions import Actor, DeletionReason, HistoryScope
from coord_protocol.paths import join, parent_of, split
from coord_protocol.records import EventType

MAX_NAME_BYTES: Final = 4096  # of a znode's data, which is read only for the name of a contender


class Lifetimes(dict[tuple[str, int], Lifetime]):
    """Ephemeral znodes by path and token."""

    def add(self, change: PastChange) -> None:
        """Note a change. The changes of one znode must come from the newest to the oldest."""
        znode = change.old or change.new
        if znode is None or change.owner is None or change.type == EventType.NONE:
            return
        data, stat = znode.data or b"", znode.stat
        new = Lifetime(change.path, change.owner, data, stat.czxid, stat.ctime)
        lifetime = self.setdefault((change.path, stat.czxid), new)
        lifetime.data = data  # the oldest data has the name: Curator's `Revoker` overwrites it
        if change.type == EventType.CREATED:
            lifetime.creation = change
        elif change.type == EventType.DELETED:
            lifetime.deletion = change
        elif change.zxid == lifetime.end and change.new and not change.new.stat.data_length:
            lifetime.is_timed_out = True  # see `loss_mark`


class HolderQuery:
    """One call of `ClusterHistory.holders`."""

    def __init__(self, reader: HistoryReader, path: str, since: Bound | None, *, recursive: bool) -> None:
        self._reader = reader
        self._client = reader.client
        self._path = path
        self._since = since
        self._is_recursive = recursive
        self._lifetimes = Lifetimes()
        self._semaphores: set[str] = set()
        self._coverage = Coverage()
        self._newest = 0
        """Zxid up to which the changes were read."""

    async def run(self, start: int, until: Bound | None) -> History[Tenure]:
        """Return the tenures. `start` is the present zxid."""
        await self._read_lifetimes(start)
        await self._find_semaphores()
        holders = [each for each in self._holders() if self._is_recursive or each.path == self._path]
        wanted = {holder.lifetime for holder in holders}
        if self._since is not None:
            await self._read_beginnings(holders)
        holders = [each for each in self._holders() if each.lifetime in wanted and not _begins_after(each, until)]
        holders.sort(key=lambda holder: (holder.begin.zxid if holder.begin else 0, holder.lifetime.token))
        zxid = self._newest
        if until is not None:
            begins = (holder.begin.zxid for holder in holders if holder.begin)
            zxid = max(begins, default=0) if until.ms else until.zxid
        return History([tenure_of(holder) for holder in holders], *self._coverage, zxid)

    async def _read_lifetimes(self, start: int) -> None:
        """Read the ephemeral znodes that have existed at any time since the beginning of the period."""
        permits, queue = join(self._path, CURATOR_PERMITS), join(self._path, CURATOR_QUEUE)
        await for_each([self._path] if self._is_recursive else [self._path, permits, queue], self._scan)
        self._newest = self._client.session.lineage.zxid
        await self._read_period(self._path, start)
        if not self._is_recursive:
            with suppress(NoAuth):  # the scan has noted it
                await self._read_period(permits, start)
                if any(parent_of(path) == permits for path, _ in self._lifetimes):
                    await self._read_period(queue, start)

    async def _scan(self, root: str) -> None:
        def is_contender(path: str) -> bool:
            parent, name = split(path)
            return parent == root and bool(names.role_of(path, b"") or names.is_permit(name) or names.is_uuid(name))

        refused: list[str] = []
        znodes = await scan(
            self._client, root, follows=all_paths if self._is_recursive else is_contender, refused=refused
        )
        self._coverage = self._coverage.merged(Coverage(is_filtered=bool(refused)))
        owners: dict[int, Actor] = {}

        async def read_owner(lease_id: int) -> None:
            with suppress(NoLease):  # then the history has the deletion of its znodes
                info = await read_lease(self._client.session, lease_id, with_znodes=False)
                owners[lease_id] = Actor(lease_id, info.kind, info.name, info.address)

        await for_each({znode.stat.ephemeral_owner for znode in znodes.values()} - {0}, read_owner)
        for path, znode in znodes.items():
            if owner := owners.get(znode.stat.ephemeral_owner):
                token = znode.stat.czxid
                self._lifetimes[path, token] = Lifetime(path, owner, znode.data or b"", token, znode.stat.ctime)

    async def _read_period(self, root: str, start: int) -> None:
        selection = _ephemerals(root, HistoryScope.SUBTREE if self._is_recursive else HistoryScope.CHILDREN)
        # The changes during the scan are needed whatever their times are.
        for newest, since in ((self._newest, Bound(start)), (start, self._since)):
            coverage = await self._reader.read(selection, self._lifetimes.add, newest=newest, since=since)
            self._coverage = self._coverage.merged(coverage)

    async def _read_beginnings(self, holders: Iterable[Place]) -> None:
        """Read the changes from before the period that the holders' tenures depend on."""
        oldest: dict[Selection, int] = {}
        for holder in holders:
            lifetime = holder.lifetime
            if holder.may_have_waited and not holder.begin:
                # The znodes of a job and of Curator's semaphore are two levels below the recipe's path.
                is_nested = holder.kind in (HoldingKind.SEMAPHORE, HoldingKind.JOB)
                scope = HistoryScope.SUBTREE if is_nested else HistoryScope.CHILDREN
                selection = _ephemerals(holder.path, scope)
            elif _may_be_released(lifetime) and not lifetime.creation:
                selection = _ephemerals(lifetime.path, HistoryScope.ZNODE)
            else:
                continue
            oldest[selection] = min(oldest.get(selection, lifetime.token), lifetime.token)
        for selection, token in oldest.items():
            coverage = await self._reader.read(
                selection, self._lifetimes.add, newest=self._newest, since=Bound(token - 1)
            )
            self._coverage = self._coverage.merged(coverage._replace(gap=None))

    async def _find_semaphores(self) -> None:
        """Find the parents whose data is a number of permits. Other recipes name their znodes like permits."""

        async def check(path: str) -> None:
            versions = list((await scan(self._client, path, follows=None, refused=[])).values())
            if not versions:  # an empty container is deleted
                changes: list[PastChange] = []
                selection = Selection(path, HistoryScope.ZNODE, max_data_bytes=MAX_NAME_BYTES)
                with suppress(NoAuth):
                    await self._reader.read(selection, changes.append, newest=self._newest, since=None, limit=1)
                versions = [version for change in changes for version in (change.old, change.new) if version]
            if any(names.is_permit_count(version.data or b"") for version in versions):
                self._semaphores.add(path)

        await for_each({parent_of(path) for path, _ in self._lifetimes if names.is_permit(split(path)[1])}, check)

    def _holders(self) -> list[Place]:
        ordered = sorted(self._lifetimes.values(), key=lambda each: (each.token, names.number_of(each.path)))
        return [place for place in places_of(ordered, self._semaphores) if place.has_held]


def _ephemerals(path: str, scope: HistoryScope) -> Selection:
    return Selection(path, scope, only_ephemeral=True, max_data_bytes=MAX_NAME_BYTES)


def _begins_after(holder: Place, until: Bound | None) -> bool:
    if until is None:
        return False
    begin, lifetime = holder.begin, holder.lifetime
    zxid, time = (begin.zxid, begin.time) if begin else (lifetime.token, time_of(lifetime.created_ms))
    return zxid > until.zxid and (not until.ms or time > time_of(until.ms))


def _may_be_released(lifetime: Lifetime) -> bool:
    """Return whether a client has deleted a lease's znode. The server does not know which session holds a lease."""
    deletion = lifetime.deletion
    return lifetime.owner.kind == "lease" and deletion is not None and deletion.reason == DeletionReason.DELETED


def tenure_of(holder: Place) -> Tenure:
    """Return the tenure of a znode's owner, given that it has held."""
    lifetime, begin = holder.lifetime, holder.begin
    creation, deletion = lifetime.creation, lifetime.deletion
    since = begin.time if begin else None if holder.may_have_waited else time_of(lifetime.created_ms)
    until, reason, ended_by = (deletion.time, deletion.reason, deletion.author) if deletion else (None, None, None)
    if _may_be_released(lifetime) and creation and creation.author and ended_by and creation.author.id == ended_by.id:
        reason = DeletionReason.RELEASED
    if lifetime.is_timed_out and reason is DeletionReason.RELEASED and holder.path != lifetime.path:
        reason = DeletionReason.TIMED_OUT
    return Tenure(
        holder.path,
        holder.kind,
        holder.identifier or lifetime.owner.name,
        lifetime.token,
        lifetime.path,
        lifetime.owner,
        since,
        until,
        reason,
        ended_by,
    )
