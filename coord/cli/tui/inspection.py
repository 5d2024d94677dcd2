"""Reads the past holders or the summary of a recipe, a directory, or the versions of a znode.

A result is kept while its page is shown, and later reads fetch only what has changed. Each read has a limit.
"""

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final, TypeVar

import msgspec

from coord.admin import Admin, History, HoldingKind, PastChange, Tenure
from coord.admin.queues import SECTIONS, read_queue
from coord.admin.recognition import INNER_NAMES, Container, Recipe, recipe_of
from coord.admin.requests import child_pages
from coord.cli.common.diffs import differences
from coord.cli.common.formatting import count, duration
from coord.cli.common.znode_documents import ms_of
from coord.cli.tui.holdings import Summary, name_of
from coord.cli.tui.model import NO_HISTORY, NOT_LOADED, Directory, Entry, Timeline, Versions, ZnodeLine
from coord_client import Client, EventType
from coord_client._runtime.concurrency import for_each
from coord_protocol.errors import NoAuth, NoNode
from coord_protocol.paths import join

T = TypeVar("T")

MAX_LOCK_CHANGES: Final = 2000  # two for each holder
MAX_ITEMS: Final = 100  # of a queue, in each state
MAX_NAMES: Final = 10_000  # of one directory; the newest are read
MAX_LISTED_BYTES: Final = 4096  # a longer value is read only for the selected znode
MAX_VERSIONS: Final = 50
MAX_SHOWN_BYTES: Final = 16 * 1024  # of each version
MAX_LINES: Final = 200  # of a value or of one change


def _position(client: Client, zxid: int) -> int:
    """Return a zxid as a position. After a reset of the cluster, a query then raises `ClusterReset`, which the view
    shows, and not `ValueError`."""
    return client.session.lineage.position(zxid)


async def read_holders(client: Client, recipe: Recipe, since: int) -> History[Tenure]:
    """Return the holders of a recipe after a zxid."""
    is_nested = recipe.kind in (HoldingKind.GROUP, HoldingKind.JOB, Container.PARTITIONS)
    return await Admin(client).history.holders(recipe.path, since=_position(client, since), recursive=is_nested)


async def read_timeline(client: Client, known: Timeline, kind: HoldingKind | Container) -> Timeline:
    """Return `known` with the newer tenures. The first call reads the newest tenures, however old they are."""
    path, since, tenures, gap = known.path, known.zxid, known.tenures, known.gap
    if kind is Container.QUEUE:  # the history has all items, so the page shows the present items and the losses
        return replace(known, zxid=0, queue=await read_queue(client, path, dict.fromkeys(SECTIONS, MAX_ITEMS)))
    # `holders` has no limit, so the newest changes decide on its period.
    changed = await Admin(client).history.changes(
        path,
        since=None if since is None else _position(client, since),
        recursive=True,
        only_ephemeral=True,
        limit=MAX_LOCK_CHANGES,
        max_data_bytes=0,
    )
    if since is not None and not changed.items and not changed.gap:
        return replace(known, zxid=changed.zxid)
    if cut := _gap_of(changed, MAX_LOCK_CHANGES):
        tenures, gap = (), cut
    if changed.items:
        since = changed.items[0].zxid - 1
    found = await read_holders(client, Recipe(path, kind), changed.zxid if since is None else since)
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
    if known is not None and known.stat == stat:
        data, recipe = known.data, known.recipe
    else:
        data, recipe = (await client.get(path)).data if 0 < stat.data_length <= MAX_LISTED_BYTES else b"", None
        with suppress(NoNode, NoAuth):
            recipe = await _find_recipe(client, path, data) if stat.num_children else None
    return Entry(
        stat, data, recipe, f"{recipe.kind}: {(await read_summary(client, recipe, 0, now_ms)).text}" if recipe else ""
    )


async def _find_recipe(client: Client, path: str, own_data: bytes) -> Recipe | None:
    """Return the recipe at `path` that its data or one of its persistent descendants shows."""
    names = await anext(child_pages(client, path))
    samples = [(path, own_data), *((join(path, name), b"") for name in names[:1])]
    for child in (join(path, name) for name in INNER_NAMES if name in names):
        data, stat = await client.get(child)
        below = await anext(child_pages(client, child)) if stat.num_children else []
        samples += [(child, data), *((join(child, name), b"") for name in below[:1])]
    recipes = (recipe_of(znode, EventType.CREATED, data) for znode, data in samples)
    return next((recipe for recipe in recipes if recipe and recipe.path == path), None)


async def read_summary(client: Client, recipe: Recipe, held: int, now_ms: int) -> Summary:
    """Describe the state of a job or a `Container`. The text is "" if the recipe is deleted or its data is invalid.

    `held` is the number of its holders.
    """
    path, kind = recipe
    with suppress(NoNode):
        if kind is Container.QUEUE:
            return await _read_queue_summary(client, path)
        if kind is Container.PARTITIONS:
            assignment = _decoded((await client.get(join(path, "assignment"))).data, dict[str, list[object]])
            if assignment is not None:
                total, workers = sum(map(len, assignment.values())), await client.exists(join(path, "workers"))
                owned = f"{count(held)} of {count(total)} owned"
                return Summary(f"{owned}, {_number(workers.num_children if workers else 0, 'worker')}")
        if kind is HoldingKind.JOB:
            data, stat = await client.get(path)
            if _decoded(data, dict[str, object]) is not None:
                return Summary(f"ran {duration(max(now_ms - stat.mtime, 0) / 1000)} ago")
    return Summary()


async def _read_queue_summary(client: Client, path: str) -> Summary:
    try:
        queue = await read_queue(client, path, {})
    except NoNode:  # the items of kazoo's queue are its children
        return Summary(_number((await client.get(path)).stat.num_children, "item"))
    numbers = [f"{count(number)} {state}" for state, number in queue.counts.items() if number]
    return Summary(", ".join(numbers) or "empty", queue.counts["dead"], (queue.oldest_due_ms or 0) / 1000)


def _decoded(data: bytes, shape: type[T]) -> T | None:
    """Return JSON data that has this shape, or else None. Any client can write the znodes of a recipe."""
    try:
        return msgspec.convert(json.loads(data), shape)
    except (ValueError, RecursionError, msgspec.ValidationError):
        return None


def _number(number: int, noun: str) -> str:
    return f"{count(number)} {noun}{'' if number == 1 else 's'}"


async def read_versions(client: Client, known: Versions) -> Versions:
    """Return the value and the newest changes of a znode; `known` if the znode has not changed."""
    path = known.path
    stat = await client.exists(path)
    version = (stat.mzxid, stat.aversion) if stat else (0, 0)
    if version == known.version:
        return known
    data = (await client.get(path)).data if stat else b""
    found = await Admin(client).history.changes(path, limit=MAX_VERSIONS, max_data_bytes=MAX_SHOWN_BYTES)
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
    is_cut = len(text) > MAX_SHOWN_BYTES or len(lines) > MAX_LINES
    return lines[:MAX_LINES] + (["… and more; see `coord get`"] if is_cut else [])


def _lines_of_change(change: PastChange) -> Iterator[ZnodeLine]:
    """Yield the line that names a change, and then the differences of the data."""
    what = {EventType.CREATED: "created", EventType.DELETED: "deleted", EventType.NONE: "new ACL"}.get(change.type)
    version = f"version {change.new.stat.version}" if change.new else ""
    by = "" if change.author is None else f" by {name_of('', change.author)}"
    yield ZnodeLine(f"{what or version}{by}, zxid {change.zxid}", ms_of(change.time))
    yield from map(ZnodeLine, differences(change, MAX_SHOWN_BYTES, MAX_LINES))
