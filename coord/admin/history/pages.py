"""Read past changes in pages, from the newest to the oldest. A position is valid at all members."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from math import inf
from typing import Final, NamedTuple

import anyio

from coord.admin.history.results import (
    EPOCH,
    MILLISECOND,
    Gap,
    Moment,
    PastChange,
    PastZnode,
    TimerTable,
    from_epoch_ms,
)
from coord.admin.server_status import read_status
from coord_client import Client
from coord_client._operations.changes import EMPTY_PAGE_PAUSE
from coord_client._session.chroot import Chroot
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_protocol.arguments import wrong_type
from coord_protocol.errors import ExtensionUnavailable
from coord_protocol.extensions.history import (
    DROPPED_ACL,
    DeletionReason,
    HistoryPage,
    HistoryPage2,
    HistoryRecord,
    HistoryScope,
    ReadHistoryRequest,
)
from coord_protocol.records import EventType
from coord_protocol.requests import OpCode

ALL_DATA: Final = -1

CLOCK_TOLERANCE: Final = timedelta(seconds=2)
"""Time by which a moment may be ahead of the cluster's time. It may come from the client's clock."""


class Bound(NamedTuple):
    """A moment in the form that the server accepts: a zxid, or a time in ms."""

    zxid: int = 0
    """For a time, the last zxid before the latest jump of the cluster's time. Earlier changes have no usable times."""

    ms: int = 0
    """The time in ms since 1970; 0 if the moment is a zxid."""

    jump: Gap | None = None
    """The latest jump of the cluster's time; None if there was no jump, or if the moment is a zxid."""

    @property
    def is_time(self) -> bool:
        """Whether the moment is a time rather than a zxid."""
        return self.ms != 0

    @property
    def gap(self) -> Gap | None:
        """The jump, if the moment is before it."""
        if self.jump and from_epoch_ms(self.ms) < self.jump.time:
            return self.jump
        return None

    def is_before(self, zxid: int, time: datetime) -> bool:
        """Return whether this moment is before the change with this zxid and time."""
        return zxid > self.zxid and (not self.is_time or time > from_epoch_ms(self.ms))


class Selection(NamedTuple):
    """The changes that a query reads. `path` is relative to the client's chroot."""

    path: str
    scope: HistoryScope
    only_ephemeral: bool = False
    max_data_bytes: int = ALL_DATA


class Coverage(NamedTuple):
    """The ways in which a query's result is incomplete. `History` describes the fields."""

    gap: Gap | None = None
    is_filtered: bool = False

    def merged(self, other: Coverage) -> Coverage:
        """Return the coverage of the two results combined."""
        gaps = [gap for gap in (self.gap, other.gap) if gap is not None]
        return Coverage(max(gaps, default=None), self.is_filtered or other.is_filtered)


class HistoryReader:
    """Reads the history for one client."""

    def __init__(self, client: Client, *, chroot: Chroot | None = None, timers: TimerTable | None = None) -> None:
        """`chroot` replaces the client's chroot in the paths of `read`. `timers` collects the timers of the znodes
        that are read, as far as the server knows them."""
        self.client = client
        self.timers = timers
        self._session = client.session
        self._chroot = chroot or client.session.chroot

    async def read_current_zxid(self, path: str) -> int:
        """Return a zxid that covers all acknowledged writes, or without a quorum the server's last zxid."""
        await self._session.wait_connected()
        if not self._session.has_extensions:
            raise ExtensionUnavailable(f"{path}: the server is a plain ZooKeeper, which keeps no history of changes")
        if self._session.is_read_only:
            await read_status(self._session)  # each answer shows the server's zxid
        else:
            await self.client.sync(path)
        return self._session.last_zxid

    async def resolve_bound(self, path: str, name: str, moment: Moment, *, may_be_future: bool = False) -> Bound:
        """Convert a moment to a `Bound`. Raises `ValueError`, naming the argument `name`, if it is in the future."""
        if isinstance(moment, int):
            if moment < 0:
                raise ValueError(f"{path}: {name} is {moment}; pass a zxid, a datetime or a timedelta")
            await self.client.sync(path, at_least=moment)  # raises an error for a zxid that the cluster has not reached
            return Bound(zxid=self._session.lineage.to_zxid(moment))
        if not isinstance(moment, datetime | timedelta):
            raise wrong_type(name, moment, "a zxid (an int), a datetime or a timedelta")

        # Times refer to the cluster's clock, which may differ from this machine's clock.
        status = await read_status(self._session)
        history = status.history
        now = from_epoch_ms(history.now_ms)
        try:
            time = now - moment if isinstance(moment, timedelta) else moment.astimezone(UTC)
        except OverflowError, ValueError:
            raise ValueError(f"{path}: {name} is out of range: {moment}; pass a recent time") from None
        if time > now + CLOCK_TOLERANCE and not may_be_future:
            raise ValueError(
                f"{path}: {time.isoformat(timespec='seconds')} is in the future, because the cluster's time is"
                f" {now.isoformat(timespec='seconds')}; pass an earlier time, or check the time zone"
            )

        jump = None
        if history.jump_zxid:
            jump = Gap(history.jump_zxid, from_epoch_ms(history.jump_ms), is_clock_jump=True)
        ms = max((time - EPOCH) // MILLISECOND, 1)  # 0 would mean that the bound is a zxid
        return Bound(history.jump_zxid, ms, jump)

    async def resolve_period(
        self, path: str, since: Moment | None, until: Moment | None
    ) -> tuple[int, Bound | None, Bound | None]:
        """Return the current zxid, and the bounds for `since` and `until`. An open end has the bound None."""
        current_zxid = await self.read_current_zxid(path)
        start = None if since is None else await self.resolve_bound(path, "since", since)
        end = None if until is None else await self.resolve_bound(path, "until", until, may_be_future=True)

        start_zxid = start.zxid if start else 0
        if end and end.jump and start_zxid < end.zxid:
            # `until` cannot be compared with the times before the jump, so the period starts at the jump.
            start = end._replace(ms=0)
            start_zxid = start.zxid
        return max(current_zxid, start_zxid), start, end

    async def read_period(
        self,
        selection: Selection,
        take: Callable[[PastChange], object],
        since: Moment | None,
        until: Moment | None,
        limit: float = inf,
    ) -> tuple[Coverage, int]:
        """Pass the changes of a period to `take`, the newest first. Return the coverage, and `History.zxid`."""
        current_zxid, start, end = await self.resolve_period(selection.path, since, until)
        until_ms = end.ms if end else 0
        newest = end.zxid if end and not end.is_time else current_zxid
        highest_zxid = start.zxid if start else 0

        def note_and_take(change: PastChange) -> None:
            nonlocal highest_zxid
            highest_zxid = max(highest_zxid, change.zxid)
            take(change)

        with self._session.lineage.pinned(selection.path):
            coverage = await self.read(
                selection, note_and_take, newest=newest, since=start, until_ms=until_ms, limit=limit
            )

        # The zxid at the time `until` is unknown, so the newest change that was read stands in for it.
        complete_until = highest_zxid if until_ms else newest
        return coverage, complete_until

    async def read(
        self,
        selection: Selection,
        take: Callable[[PastChange], object],
        *,
        newest: int,
        since: Bound | None,
        until_ms: int = 0,
        limit: float = inf,
    ) -> Coverage:
        """Pass the changes after `since` up to the zxid `newest` to `take`, the newest first, and at most `limit`."""
        path, scope, only_ephemeral, max_data_bytes = selection
        server_path = self._chroot.to_server(path)
        since = since or Bound()
        if newest <= since.zxid:
            return Coverage(since.gap)

        record = ReadHistoryRequest(
            server_path,
            scope,
            only_ephemeral,
            before=newest,
            skip=0,
            since_zxid=since.zxid,
            since_ms=since.ms,
            until_ms=until_ms,
            max_data_bytes=max_data_bytes,
        )
        is_filtered = False
        while True:
            page = await self._read_page(record)
            is_filtered |= page.is_filtered
            count = int(min(limit, len(page.changes)))
            for change in page.changes[:count]:
                take(_convert_change(change, self._chroot))
            limit -= len(page.changes)

            if limit <= 0:  # the caller wants no older changes, so a gap among them does not matter
                return Coverage(None, is_filtered)
            if page.has_gap:
                return Coverage(Gap(page.reaches_zxid, from_epoch_ms(page.reaches_ms)), is_filtered)
            if not page.has_more:
                return Coverage(since.gap, is_filtered)

            has_advanced = page.before != record.before or page.skip != record.skip
            if not has_advanced:  # the server is still reading these changes, or copying them from another member
                await anyio.sleep(EMPTY_PAGE_PAUSE)
            record.before = page.before
            record.skip = page.skip

    async def _read_page(self, record: ReadHistoryRequest) -> HistoryPage:
        opcode = OpCode.READ_HISTORY if self.timers is None else OpCode.READ_HISTORY2
        answer = await self._session.call_extension(Request(opcode, record.encode(), record.path, is_repeatable=True))
        if self.timers is None:
            return HistoryPage.decode(answer.frame, ANSWER_OFFSET)

        reply = HistoryPage2.decode(answer.frame, ANSWER_OFFSET)
        for old in reply.old_timers:  # the oldest change comes last, so its timers stay
            change = reply.page.changes[old.index]
            self.timers[self._chroot.to_client(change.path), change.old_znode[0].stat.czxid] = old.timers
        return reply.page


def _convert_change(record: HistoryRecord, chroot: Chroot) -> PastChange:
    # On the wire, an optional znode is a list with at most one element.
    old = None
    if record.old_znode:
        old_acl = None if record.old_acl == DROPPED_ACL else record.old_acl
        old = PastZnode(record.old_znode[0].data, record.old_znode[0].stat, old_acl)
    new = None
    if record.new_znode:
        new = PastZnode(record.new_znode[0].data, record.new_znode[0].stat, None)

    return PastChange(
        zxid=record.zxid,
        time=from_epoch_ms(record.time_ms),
        type=EventType(record.type),
        path=chroot.to_client(record.path),
        old=old,
        new=new,
        author=record.author if record.author.kind else None,
        owner=record.owner if record.owner.kind else None,
        reason=DeletionReason(record.reason) if record.reason else None,
    )
