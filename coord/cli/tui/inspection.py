"""Reads what only one page of the screen needs: the past holders of a lock, a directory, or the versions of a znode.

A result is kept while its page is shown, and later reads fetch only what has changed. Each read has a limit.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import islice
from typing import Final

from coord.cli.common.diffs import diff_lines
from coord.cli.common.formatting import count
from coord.cli.tui.holdings import name_of
from coord.cli.tui.model import (
    NO_HISTORY,
    NOT_LOADED,
    Directory,
    Entry,
    Timeline,
    Versions,
    ZnodeLine,
    ms_of,
)
from coord_client import Client, EventType, History, PastChange, Stat
from coord_client._operations.pages import ChildPages
from coord_client._runtime.concurrency import for_each
from coord_client.recipes.log._layout import Layout, last_in
from coord_protocol.errors import NoAuth, NoNode
from coord_protocol.paths import join
from coord_protocol.queues import DEAD, ITEMS, is_item_name

MAX_LOCK_CHANGES: Final = 2000  # two for each holder
MAX_NAMES: Final = 10_000  # of one directory; the newest are read
MAX_LISTED_BYTES: Final = 4096  # a longer value is read only for the selected znode
MAX_VERSIONS: Final = 50
MAX_SHOWN_BYTES: Final = 16 * 1024  # of each version
MAX_LINES: Final = 200  # of a value or of one change

_is_kazoo_entry: Final = re.compile(r"entry-\d{3}-.+").fullmatch


async def read_timeline(client: Client, known: Timeline, *, is_group: bool) -> Timeline:
    """Return `known` with the newer tenures. The first call reads the newest tenures, however old they are."""
    path, since, tenures, gap = known.path, known.zxid, known.tenures, known.gap
    # `holders` has no limit, so the newest changes decide on its period.
    changed = await client.history.changes(
        path, since=since, recursive=True, only_ephemeral=True, limit=MAX_LOCK_CHANGES, max_data_bytes=0
    )
    if since is not None and not changed.items and not changed.gap:
        return replace(known, zxid=changed.zxid)
    if cut := _gap_of(changed, MAX_LOCK_CHANGES):
        tenures, gap = (), cut
    if changed.items:
        since = changed.items[0].zxid - 1
    found = await client.history.holders(path, since=changed.zxid if since is None else since, recursive=is_group)
    merged = {(each.token, each.znode): each for each in [*reversed(tenures), *found.items]}
    newest = list(reversed(merged.values()))
    if len(newest) > MAX_LOCK_CHANGES:
        gap = (ms_of(newest[MAX_LOCK_CHANGES].until or changed.items[0].time), NOT_LOADED)
    return Timeline(path, newest[:MAX_LOCK_CHANGES], gap, changed.zxid, known.is_filtered or found.is_filtered)


def _gap_of(found: History[PastChange], limit: int) -> tuple[int, str] | None:
    if len(found.items) == limit:
        return ms_of(found.items[0].time), NOT_LOADED
    return None if found.gap is None else (ms_of(found.gap.time), NO_HISTORY)


async def read_names(client: Client, known: Directory) -> Directory:
    """Return `known` with the present names of its children. Raises `NoNode` and `NoAuth`."""
    stat = await client.exists(known.path)
    if stat is None:
        raise NoNode(known.path)
    if stat == known.stat:
        return known
    names: set[str] = set()
    async for page in _pages(client, known.path):
        names.update(page)
        if len(names) >= MAX_NAMES:
            break
    return replace(known, names=sorted(names), stat=stat)


async def read_entries(client: Client, known: Directory, names: Sequence[str]) -> Directory:
    """Return `known` with the present entries for `names`, and without its other entries."""
    entries = {}

    async def read(name: str) -> None:
        try:
            entries[name] = await _read_entry(client, join(known.path, name), known.entries.get(name))
        except NoNode:
            return
        except NoAuth:
            entries[name] = Entry(None, summary="ACLs hide it")

    await for_each(names, read)
    return replace(known, entries=entries)


def _pages(client: Client, path: str) -> ChildPages:
    return ChildPages(client.session, client.session.chroot.to_server(path))


async def _read_entry(client: Client, path: str, known: Entry | None) -> Entry:
    stat = await client.exists(path)
    if stat is None:
        raise NoNode(path)
    if known is not None and known.stat == stat:
        data, names = known.data, known.newest_children
    else:
        data = (await client.get(path)).data if 0 < stat.data_length <= MAX_LISTED_BYTES else b""
        names = await anext(_pages(client, path)) if stat.num_children else []
    return Entry(stat, data, names, await _summary(client, path, stat, names))


async def _summary(client: Client, path: str, stat: Stat, names: Sequence[str]) -> str:
    """Describe the queue or log whose children include `names`; return "" for other znodes."""
    if names and all(_is_kazoo_entry(name) or is_item_name(name) for name in names[:10]):
        return f"queue of {count(stat.num_children)}"
    if ITEMS in names and {ITEMS, DEAD}.issuperset(names):
        items, dead = [await client.exists(join(path, name)) for name in (ITEMS, DEAD)]
        return f"queue of {count(items.num_children if items else 0)}, {count(dead.num_children if dead else 0)} dead"
    return f"log at {count(await _last_position(client, path))}" if "segment-0" in names else ""


async def _last_position(client: Client, log: str) -> int:
    """Return the position of a log's newest entry. `Log.last` would need a quorum round."""
    segment = position = 0
    while stat := await client.exists(Layout(log).segment(segment)):
        position, segment = last_in(segment, stat), segment + 1
    return position


async def read_versions(client: Client, known: Versions) -> Versions:
    """Return the value and the newest changes of a znode; `known` if the znode has not changed."""
    path = known.path
    stat = await client.exists(path)
    version = (stat.mzxid, stat.aversion) if stat else (0, 0)
    if version == known.version:
        return known
    data = (await client.get(path)).data if stat else b""
    found = await client.history.changes(path, limit=MAX_VERSIONS, max_data_bytes=MAX_SHOWN_BYTES)
    changes = [line for change in reversed(found.items) for line in _lines_of_change(change)]
    if gap := _gap_of(found, MAX_VERSIONS):
        changes.append(ZnodeLine(f"GAP: {gap[1]}", gap[0]))
    if found.is_filtered:
        changes.insert(0, ZnodeLine("ACLs hide some changes"))
    return replace(known, version=version, value=_lines_of_value(data) if stat else ["(deleted)"], changes=changes)


def _lines_of_value(data: bytes) -> list[str]:
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return [f"binary data: {count(len(data))} bytes"]
    lines = text[:MAX_SHOWN_BYTES].splitlines()
    return _limited(iter(lines)) + (["… and more; see `coord get`"] if len(text) > MAX_SHOWN_BYTES else [])


def _lines_of_change(change: PastChange) -> Iterator[ZnodeLine]:
    """Yield the line that names a change, and then the differences of the data."""
    what = {EventType.CREATED: "created", EventType.DELETED: "deleted", EventType.NONE: "new ACL"}.get(change.type)
    version = f"version {change.new.stat.version}" if change.new else ""
    by = "" if change.author is None else f" by {name_of('', change.author)}"
    yield ZnodeLine(f"{what or version}{by}, zxid {change.zxid}", ms_of(change.time))
    if change.type is EventType.NONE:
        return
    old, new = (each.stat.data_length if each else 0 for each in (change.old, change.new))
    if any(each and each.is_data_dropped for each in (change.old, change.new)):
        yield ZnodeLine(f"large data, no longer kept: {count(old)} bytes -> {count(new)} bytes")
        return
    if max(old, new) > MAX_SHOWN_BYTES:
        yield ZnodeLine(f"large data: {count(old)} bytes -> {count(new)} bytes")
        return
    lines = diff_lines(*(each.data if each and each.data else b"" for each in (change.old, change.new)))
    yield from map(ZnodeLine, _limited(lines))


def _limited(lines: Iterator[str]) -> list[str]:
    first = list(islice(lines, MAX_LINES))
    more = sum(1 for _ in lines)
    return [*first, f"… and {count(more)} more lines"] if more else first
