"""Read the result of `coord history` from the servers."""

from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from heapq import nlargest
from itertools import groupby
from math import inf
from typing import Final, NamedTuple

from coord.admin import Admin, DeletionReason, PastChange, RecipeKind, Tenure
from coord.admin.history.items import ItemEvent, find_item_events
from coord.admin.history.pages import Bound, Coverage, HistoryReader, Selection
from coord.admin.history.results import from_epoch_ms
from coord.admin.history.tenures import BusyPeriodReader
from coord.admin.recognition import INNER_NAMES, ItemId, Recipe, split_item
from coord.cli.znodes.history.changes import Removal, is_empty_creation, is_empty_expiry
from coord.cli.znodes.history.summary import (
    Count,
    FailedRuns,
    HistorySummary,
    Hold,
    LockUsage,
    Loss,
    QueueEvents,
    recognize_change,
)
from coord_client import Client
from coord_protocol.errors import NoAuth
from coord_protocol.extensions.history import HistoryScope
from coord_protocol.paths import join
from coord_protocol.queues import DEAD, ITEMS

MAX_DATA_BYTES: Final = 64 * 1024  # per value; 1,000 changes of the largest values would take 2 GB

DEFAULT_MAX_ITEMS: Final = 1000  # holders, changes, removals, and events of an item
DEFAULT_MAX_ROWS: Final = 10  # losses, failed jobs and counts of a subtree, whose summary should fit on a screen


class Query(NamedTuple):
    """The options of the command."""

    path: str
    since: int | datetime | None
    until: int | datetime | None
    recursive: bool
    lists_all: bool

    limit: int | None
    """The option --max; None for the defaults."""

    @property
    def max_items(self) -> int:
        return self.limit or DEFAULT_MAX_ITEMS

    @property
    def max_rows(self) -> int:
        return self.limit or DEFAULT_MAX_ROWS


class LockTotals(NamedTuple):
    """The numbers for all locks of a subtree."""

    locks: int = 0
    acquisitions: int = 0
    gave_up: int = 0
    still_waiting: int = 0


@dataclass(frozen=True, slots=True)
class Report:
    """The result of the command. Holders, events, changes, removals and losses begin with the oldest item."""

    coverage: Coverage

    omitted: Sequence[str]
    """Names of the lists from which --max has left out items, such as "changes"."""

    changes: Sequence[PastChange]
    holders: Sequence[Tenure] = ()

    ends: Mapping[str, ItemEvent | None] = field(default_factory=dict)
    """The event that ended each claim on a queue item, by `Tenure.znode`."""

    events: Sequence[ItemEvent] = ()
    """The life of one item, if the user has named that item."""

    counts: Sequence[Count] = ()
    removals: Sequence[Removal] = ()
    losses: Sequence[Loss] = ()
    failed_runs: Sequence[FailedRuns] = ()
    longest_holds: Sequence[Hold] = ()
    longest_waits: Sequence[tuple[Recipe, LockUsage]] = ()
    lock_totals: LockTotals = field(default_factory=LockTotals)

    @property
    def is_empty(self) -> bool:
        """Whether the report has nothing about the past."""
        lists = (self.changes, self.holders, self.events, self.counts, self.removals, self.losses)
        return not any(lists) and not self.lock_totals.locks

    def describe_end(self, holder: Tenure) -> str | None:
        """Return why a tenure ended, or None while it lasts.

        A consumer releases its claim whether it succeeds or fails, so the item's event is returned instead of
        "released". So does the worker of a periodic job.
        """
        if holder.failure and not holder.is_loss:
            return "failed"
        if holder.kind is RecipeKind.QUEUE and holder.reason is DeletionReason.RELEASED:
            event = self.ends.get(holder.znode)
            return event.kind if event else "ended"
        return describe_reason(holder.reason)


def describe_reason(reason: DeletionReason | None) -> str | None:
    """Return the words for the reason of a deletion, such as "session closed"."""
    return reason.name.lower().replace("_", " ") if reason else None


async def read_report(client: Client, query: Query) -> Report:
    """Read what the query asks for."""
    item = split_item(query.path)
    if item is not None:
        return await _read_item(client, query, item)
    if query.lists_all:
        return await _read_all(client, query)
    if query.recursive:
        return await _read_subtree(client, query)
    return await _read_znode(client, query)


def _find_omitted(limit: int, **lists: Sequence[object]) -> list[str]:
    """Return the names of the lists that are longer than `limit`."""
    return [name for name, items in lists.items() if len(items) > limit]


async def _read_all(client: Client, query: Query) -> Report:
    found = await Admin(client).history.changes(
        query.path,
        since=query.since,
        until=query.until,
        recursive=query.recursive,
        limit=query.max_items + 1,  # the extra change shows whether the list is truncated
        max_data_bytes=MAX_DATA_BYTES,
    )
    omitted = _find_omitted(query.max_items, changes=found.items)
    return Report(Coverage(found.gap, found.is_filtered), omitted, found.items[-query.max_items :])


async def _read_subtree(client: Client, query: Query) -> Report:
    """Read the summary of a subtree, in one pass over its history."""
    reader = HistoryReader(client)
    selection = Selection(query.path, HistoryScope.SUBTREE, max_data_bytes=MAX_DATA_BYTES)
    current_zxid, since, until = await reader.resolve_period(query.path, query.since, query.until)
    with client.session.lineage.pinned(query.path):
        summary = HistorySummary(query.path, await _read_end_time(reader, selection, until))
        periods = BusyPeriodReader(
            reader, selection, since=since, until=until, take_period=summary.add_period, take_change=summary.add_change
        )
        coverage, _ = await periods.run(current_zxid)

    changes = summary.find_rare_changes()
    removals = summary.removal_finder.removals[::-1]
    losses = summary.find_losses()
    failed_runs = summary.find_failed_runs()
    counts = list(summary.take_counts())
    omitted = _find_omitted(query.max_items, changes=changes, removals=removals)
    omitted += _find_omitted(query.max_rows, losses=losses, failures=failed_runs, counts=counts)

    largest_counts = nlargest(query.max_rows, counts, key=lambda count: sum(count.numbers.values()))
    usages = summary.locks.values()
    return Report(
        coverage,
        omitted,
        changes[-query.max_items :],
        counts=sorted(largest_counts, key=lambda count: count.recipe),
        removals=removals[-query.max_items :],
        losses=losses[-query.max_rows :],
        failed_runs=failed_runs[-query.max_rows :],
        longest_holds=summary.find_longest_holds(),
        longest_waits=summary.find_longest_waits(),
        lock_totals=LockTotals(
            locks=len(usages),
            acquisitions=sum(usage.acquisitions for usage in usages),
            gave_up=sum(usage.gave_up for usage in usages),
            still_waiting=sum(usage.still_waiting for usage in usages),
        ),
    )


async def _read_end_time(reader: HistoryReader, selection: Selection, until: Bound | None) -> datetime:
    """Return the cluster's time at the end of the period. For a zxid, this is the time of the last change up to it."""
    now = await reader.resolve_bound(selection.path, "until", timedelta(0))
    if until is None:
        return from_epoch_ms(now.ms)
    if until.is_time:
        return from_epoch_ms(min(until.ms, now.ms))

    last: list[PastChange] = []
    try:  # search the whole tree, because the last change of a stuck subtree may be long before `until`
        await reader.read(selection._replace(path="/"), last.append, newest=until.zxid, since=None, limit=1)
    except NoAuth:
        await reader.read(selection, last.append, newest=until.zxid, since=None, limit=1)
    return last[0].time if last else from_epoch_ms(now.ms)


async def _read_znode(client: Client, query: Query) -> Report:
    """Read the changes of one znode, and the holders of the recipe at its path."""
    path = query.path

    # Read the holders. Those of a queue, partitions or a job are deeper in the subtree.
    has_inner_znodes = await _may_have_inner_znodes(client, path)
    held = await Admin(client).history.holders(path, since=query.since, until=query.until, recursive=has_inner_znodes)
    holders = [holder for holder in held.items if holder.path == path or not has_inner_znodes]
    listed_holders = _limit_holders(holders, query.max_items)

    # Read the znode's own changes. If it is a queue, the same pass finds out how each listed claim ended.
    queue = Recipe(path, RecipeKind.QUEUE)
    events = QueueEvents()
    events.ends = {holder.znode: None for holder in listed_holders}
    changes: deque[PastChange] = deque()

    def add_change(change: PastChange) -> None:
        if change.path == path:
            # A recipe's empty directory is created and deleted routinely, so those changes are not listed.
            is_upkeep = bool(holders) and (is_empty_creation(change) or is_empty_expiry(change))
            if not is_upkeep and len(changes) <= query.max_items:
                changes.appendleft(change)
        elif recognize_change(change) == queue:
            events.add(queue, change)

    scope = HistoryScope.SUBTREE if has_inner_znodes else HistoryScope.ZNODE
    # The read can stop early only if `add_change` keeps every change.
    limit = inf if has_inner_znodes or holders else query.max_items + 1
    selection = Selection(path, scope, max_data_bytes=MAX_DATA_BYTES)
    coverage, _ = await HistoryReader(client).read_period(selection, add_change, query.since, query.until, limit)

    counts = events.take_counts()
    return Report(
        coverage.merged(Coverage(held.gap, held.is_filtered)),
        _find_omitted(query.max_items, holders=holders, changes=changes),
        list(changes)[-query.max_items :],
        holders=listed_holders,
        ends=events.ends,
        counts=counts,
    )


def _limit_holders(holders: Sequence[Tenure], limit: int) -> list[Tenure]:
    """Return at most `limit` holders in their order. Losses and failures are kept first, and then the newest."""
    is_trouble = [holder.is_loss or bool(holder.failure) for holder in holders]
    kept = nlargest(limit, range(len(holders)), key=lambda index: (is_trouble[index], index))
    return [holders[index] for index in sorted(kept)]


async def _may_have_inner_znodes(client: Client, path: str) -> bool:
    """Return whether `path` has a child that is named like part of a queue, a set of partitions or a job."""
    for name in INNER_NAMES:
        with suppress(NoAuth):
            if await client.exists(join(path, name)):
                return True
    return False


async def _read_item(client: Client, query: Query, item: ItemId) -> Report:
    """Read the past of an item, in the queue and among the dead letters."""
    changes: list[PastChange] = []
    coverage = Coverage()
    until = query.until
    for directory in (ITEMS, DEAD):
        path = join(join(item.queue, directory), item.name)
        found = await Admin(client).history.changes(
            path, since=query.since, until=until, recursive=True, max_data_bytes=MAX_DATA_BYTES
        )
        changes += found.items
        coverage = coverage.merged(Coverage(found.gap, found.is_filtered))
        if until is None:
            until = found.zxid  # both reads end at the same zxid, so that they never see half of a move
    changes.sort(key=lambda change: change.zxid)

    # Without --all, the queue's own changes are shown as events, and only the other changes are listed.
    events: list[ItemEvent] = []
    if not query.lists_all:
        for _, transaction in groupby(changes, key=lambda change: change.zxid):
            events += find_item_events(transaction)
        changes = [change for change in changes if recognize_change(change) is None]

    omitted = _find_omitted(query.max_items, changes=changes, events=events)
    return Report(coverage, omitted, changes[-query.max_items :], events=events[-query.max_items :])
