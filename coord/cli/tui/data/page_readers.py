"""Reads the data of a single page: the past holders of a recipe, a directory, or the versions of a znode.

A result is kept while its page is shown, and later reads fetch only what has changed. Each read has a limit.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from coord.admin import Admin, History, PastChange, RecipeKind, Tenure
from coord.admin.queues import SECTIONS, read_queue
from coord.admin.recognition import INNER_NAMES, Recipe, recognize_persistent
from coord.admin.requests import child_pages, read_ttl_ms
from coord.cli.common.client_names import format_client
from coord.cli.common.diffs import format_diff
from coord.cli.common.formatting import count
from coord.cli.common.znode_documents import to_epoch_ms
from coord.cli.tui.data.summaries import read_summary
from coord.cli.tui.data.view import (
    NO_HISTORY,
    NOT_LOADED,
    Directory,
    Entry,
    HistoryGap,
    HolderTimeline,
    ZnodeLine,
    ZnodeVersions,
    identify_tenure,
)
from coord_client import Client, EventType
from coord_client._runtime.concurrency import for_each
from coord_protocol.default_flags import strip_default_flags
from coord_protocol.errors import NoAuth, NoNode
from coord_protocol.paths import join

MAX_LOCK_CHANGES: Final = 2000  # two for each holder
MAX_ITEMS: Final = 100  # queue items in each state
MAX_NAMES: Final = 10_000  # per directory
MAX_LISTED_BYTES: Final = 4096  # a longer value is read only for the selected znode
MAX_VERSIONS: Final = 50
MAX_SHOWN_BYTES: Final = 16 * 1024  # per version
MAX_LINES: Final = 200  # per value or change


def _to_position(client: Client, zxid: int) -> int:
    """Convert a zxid, so that a query after a reset of the cluster raises `ClusterReset` instead of `ValueError`."""
    return client.session.lineage.position(zxid)


async def read_holders(client: Client, recipe: Recipe, since: int) -> History[Tenure]:
    """Return the holders of a recipe after a zxid."""
    is_nested = recipe.kind in (RecipeKind.JOB, RecipeKind.PARTITIONS)
    return await Admin(client).history.holders(recipe.path, since=_to_position(client, since), recursive=is_nested)


async def read_timeline(client: Client, known: HolderTimeline, kind: RecipeKind) -> HolderTimeline:
    """Return `known` with the newer tenures. The first call reads the newest tenures, however old they are."""
    path = known.path
    if kind is RecipeKind.QUEUE:  # a queue has too many past holders, so its page shows the present items instead
        queue = await read_queue(client, path, dict.fromkeys(SECTIONS, MAX_ITEMS))
        return replace(known, zxid=0, queue=queue)

    # The query for holders has no limit, so a limited query for changes decides on its period.
    changes = await Admin(client).history.changes(
        path,
        since=None if known.zxid is None else _to_position(client, known.zxid),
        recursive=True,
        only_ephemeral=True,
        limit=MAX_LOCK_CHANGES,
        max_data_bytes=0,
    )
    if known.zxid is not None and not changes.items and not changes.gap:  # nothing has changed since the last read
        return replace(known, zxid=changes.zxid)
    if gap := _find_gap(changes, MAX_LOCK_CHANGES):
        # Changes are missing between the known tenures and the new ones, so drop the known tenures.
        known = replace(known, tenures=(), gap=gap)

    # Read the holders from just before the oldest of these changes.
    if changes.items:
        since = changes.items[0].zxid - 1
    else:
        since = changes.zxid if known.zxid is None else known.zxid
    found = await read_holders(client, Recipe(path, kind), since)

    # A tenure that was read again replaces its known version, because it may have ended since.
    merged = {identify_tenure(tenure): tenure for tenure in [*reversed(known.tenures), *found.items]}
    tenures = list(reversed(merged.values()))
    gap = known.gap
    if len(tenures) > MAX_LOCK_CHANGES:
        dropped = tenures[MAX_LOCK_CHANGES]
        gap = HistoryGap(to_epoch_ms(dropped.until or dropped.joined), NOT_LOADED)
    return HolderTimeline(path, tenures[:MAX_LOCK_CHANGES], gap, changes.zxid, known.is_filtered or found.is_filtered)


def _find_gap(changes: History[PastChange], limit: int) -> HistoryGap | None:
    if len(changes.items) == limit:
        return HistoryGap(to_epoch_ms(changes.items[0].time), NOT_LOADED)
    if changes.gap is not None:
        return HistoryGap(to_epoch_ms(changes.gap.time), NO_HISTORY)
    return None


async def read_names(client: Client, known: Directory) -> Directory:
    """Return `known` with the present names of its children. Raises `NoNode` and `NoAuth`."""
    stat = await client.exists(known.path)
    if stat is None:
        raise NoNode(known.path)
    if stat == known.stat:
        return known
    names: set[str] = set()
    async for page in child_pages(client, known.path):
        names.update(page)
        if len(names) >= MAX_NAMES:
            break
    return replace(known, names=sorted(names), stat=stat)


async def read_entries(client: Client, known: Directory, names: Sequence[str], now_ms: int) -> Directory:
    """Return `known` with the present entries for `names`, and without its other entries."""
    entries = {}

    async def read(name: str) -> None:
        try:
            entries[name] = await _read_entry(client, join(known.path, name), known.entries.get(name), now_ms)
        except NoNode:
            return
        except NoAuth:
            entries[name] = Entry(None, summary="ACLs hide it")

    await for_each(names, read)
    return replace(known, entries=entries)


async def _read_entry(client: Client, path: str, known: Entry | None, now_ms: int) -> Entry:
    stat = await client.exists(path)
    if stat is None:
        raise NoNode(path)

    # Read the data and recognize the recipe again only if the znode has changed.
    if known is not None and known.stat == stat:
        entry = known
    else:
        entry = Entry(stat, ttl_ms=await read_ttl_ms(client, path))
        if 0 < stat.data_length <= MAX_LISTED_BYTES:
            entry = entry._replace(data=(await client.get(path)).data)
        if stat.num_children:
            with suppress(NoNode, NoAuth):
                entry = entry._replace(recipe=await _find_recipe(client, path, entry.data))

    # A summary also depends on descendants and on the time, so it is always read again.
    if entry.recipe is None:
        return entry
    summary = await read_summary(client, entry.recipe, now_ms)
    return entry._replace(summary=f"{entry.recipe.kind}: {summary.text}")


async def _find_recipe(client: Client, path: str, own_data: bytes) -> Recipe | None:
    """Return the recipe at `path`, as far as its data or a few of its persistent descendants show it."""
    # Sample the znode, one child, and each child with a recipe's inner name together with one of its children.
    samples = {path: own_data}
    names = await anext(child_pages(client, path))
    if names:
        samples[join(path, names[0])] = b""
    for name in INNER_NAMES:
        if name in names:
            child = join(path, name)
            samples[child], stat = await client.get(child)
            if stat.num_children and (grandchildren := await anext(child_pages(client, child))):
                samples[join(child, grandchildren[0])] = b""

    for znode, data in samples.items():
        recipe = recognize_persistent(znode, EventType.CREATED, data)
        if recipe is not None and recipe.path == path:
            return recipe
    return None


async def read_versions(client: Client, known: ZnodeVersions) -> ZnodeVersions:
    """Return the value and the newest changes of a znode; `known` if the znode has not changed."""
    path = known.path
    stat = await client.exists(path)
    version = (stat.mzxid, stat.aversion) if stat else (0, 0)
    if version == known.version:
        return known

    value = ["(deleted)"] if stat is None else _format_value((await client.get(path)).data)
    history = await Admin(client).history.changes(path, limit=MAX_VERSIONS, max_data_bytes=MAX_SHOWN_BYTES)
    changes = [ZnodeLine("ACLs hide some changes")] if history.is_filtered else []
    for change in reversed(history.items):
        changes += _format_change(change)
    if gap := _find_gap(history, MAX_VERSIONS):
        changes.append(ZnodeLine(f"GAP: {gap.why}", gap.at_ms))
    return ZnodeVersions(path, version, value, changes)


def _format_value(data: bytes) -> list[str]:
    try:
        text = strip_default_flags(data).decode()
    except UnicodeDecodeError:
        return [f"binary data: {count(len(data))} bytes"]
    lines = text[:MAX_SHOWN_BYTES].splitlines()
    if len(text) > MAX_SHOWN_BYTES or len(lines) > MAX_LINES:
        return [*lines[:MAX_LINES], "… and more; see `coord get`"]
    return lines


def _format_change(change: PastChange) -> Iterator[ZnodeLine]:
    """Yield the line that names a change, and then the differences of the data."""
    if change.type is EventType.DATA_CHANGED and change.new is not None:
        what = f"version {change.new.stat.version}"
    elif change.type is EventType.NONE:
        what = "new ACL"
    else:
        what = change.type.name.lower()
    by = "" if change.author is None else f" by {format_client(change.author)}"
    yield ZnodeLine(f"{what}{by}, zxid {change.zxid}", to_epoch_ms(change.time))
    yield from map(ZnodeLine, format_diff(change, MAX_SHOWN_BYTES, MAX_LINES))
