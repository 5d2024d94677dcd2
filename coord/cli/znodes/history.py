"""`coord history`: the past holders of a lock, the past versions of a znode, or what has happened in a subtree."""

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from itertools import groupby
from math import inf
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import click

from coord.admin import Actor, Admin, DeletionReason, Gap, HoldingKind, PastChange, PastZnode, Tenure
from coord.admin.history.holders import role_in
from coord.admin.history.items import ItemEvent, ItemEventKind, item_events
from coord.admin.history.pages import HistoryReader, Selection
from coord.admin.recognition import INNER_NAMES, ItemId, recipe_of, role_of, split_item
from coord.cli.common.cluster import ClusterOptions, cluster_options, json_option
from coord.cli.common.diffs import differences
from coord.cli.common.exit_codes import AS_SUPERUSER, ExitCode, Failure
from coord.cli.common.formatting import count, duration
from coord.cli.common.moments import FORMS, TypedMoment, format_time, moment_type, resolve
from coord.cli.common.shortening import shortened
from coord.cli.common.tables import PlainTable
from coord.cli.common.znode_documents import data_document, format_id, iso_time, ms_of, stat_document
from coord.cli.common.znode_paths import item_name, path_argument
from coord.cli.znodes.digest import Digest, Removal, Summary
from coord_client import Client, EventType
from coord_protocol.errors import NoAuth, NoNode
from coord_protocol.extensions import HistoryScope
from coord_protocol.paths import join
from coord_protocol.printable import printable
from coord_protocol.queues import DEAD, ITEMS

MAX_DATA_BYTES: Final = 64 * 1024  # of one value; 1,000 changes of the largest values would take 2 GB
MAX_DIFF_LINES: Final = 100  # of one change, so that a large value does not hide the other changes
MAX_TEXT_CHARACTERS: Final = 100  # of an error in the list of holders, and of an item's data


class _Query(NamedTuple):
    path: str
    since: int | datetime | None
    until: int | datetime | None
    recursive: bool
    most: int


class _Report(NamedTuple):
    """The result of the command. Holders, changes and removals begin with the oldest item."""

    changes: Sequence[PastChange]
    gap: Gap | None
    is_filtered: bool

    is_truncated: bool
    """Whether --max has left out items."""

    holders: Sequence[Tenure] = ()
    summaries: Sequence[Summary] = ()
    removals: Sequence[Removal] = ()

    ends: Mapping[str, ItemEvent] = MappingProxyType({})
    """The events that have ended the holdings of items, by `Tenure.znode`."""

    events: Sequence[ItemEvent] = ()
    """The life of one item, if the user has named that item."""


@click.command()
@path_argument
@click.argument("item", required=False)
@click.option("--since", type=moment_type, help=f"Begin after this moment: {FORMS}.")
@click.option("--until", type=moment_type, help="End at this moment.")
@click.option("-r", "--recursive", is_flag=True, help="Also show everything that is or was below PATH.")
@click.option("-a", "--all", "lists_all", is_flag=True, help="List each change, also of the inner znodes of recipes.")
@click.option(
    "-n", "--max", "most", type=click.IntRange(1, 2**31 - 2), default=1000, show_default=True,
    help="Maximum number of listed holders, and of listed changes.",
)  # fmt: skip
@json_option
@cluster_options
def history(
    cluster: ClusterOptions,
    *,
    path: str,
    item: str | None,
    since: TypedMoment | None,
    until: TypedMoment | None,
    recursive: bool,
    lists_all: bool,
    most: int,
    as_json: bool,
) -> None:
    """Show what has happened to a znode, the oldest event first. The znode need not exist any more.

    \b
        coord history /locks/report --since 22:00
        coord history /shop --recursive --since 2h
        coord history /jobs item-100-0000000007

    For a lock or a similar recipe, the command lists the holders, and why each holding has ended. For other znodes, it
    lists the changes with time, zxid and author, and a diff for text. Values above 64 KiB are left out.

    With an ITEM of the queue PATH, or with the path of an item, it lists the item's attempts and their errors.

    With --recursive, routine traffic is only counted: the work of recipes, the changes of busy znodes, and the znodes
    that many workers create for themselves. Lost holders and all other changes are listed. If they exceed --max, the
    busiest paths lose their oldest items first.

    If the result is incomplete, its first lines say so. GAP: the history does not reach back far enough. HIDDEN: ACLs
    hide changes. MORE: --max has left out items. With --json, see `gap`, `is_filtered` and `is_truncated`.

    Exits with 1 if the znode neither exists nor is in the history.
    """
    if item is not None:
        path = join(join(path, ITEMS), item_name(path, item))

    async def read(client: Client) -> tuple[_Query, _Report, bool]:
        period = await resolve(client, path, "--since", since), await resolve(client, path, "--until", until)
        query = _Query(path, *period, recursive, most)
        if _is_later(query.since, query.until):  # the result would look like a period without changes
            message = "--since is later than --until; a time of day is the latest such time in the past"
            raise Failure(message, ExitCode.USAGE)
        if (named := split_item(path)) is not None:
            report = await _read_item(client, query, named, lists_all=lists_all)
        else:
            report = await (_read_all if lists_all else _read_digest)(client, query)
        is_recipe = named or report.holders or report.summaries
        if not (report.changes or report.holders or report.summaries or report.events or report.is_filtered):
            is_dead_letter = named and await client.exists(join(join(named.queue, DEAD), named.name))
            if not is_dead_letter:
                await _require_known(client, path)
        is_complete = recursive or is_recipe  # a recipe's children are its inner znodes
        return query, report, not is_complete and await _has_had_children(client, path, report.changes)

    query, report, omits_children = cluster.read(read, is_list=True)
    if as_json:
        click.echo(json.dumps(_document(query, report)))
        return
    for warning in _warnings(report):
        click.echo(warning)
    if report.summaries:
        _summary_table(report.summaries).print()
    if report.holders:
        _holder_table(report.holders, report.ends, path).print()
    if report.events:
        _event_table(report.events).print()
    # Also in a pipe: a newline in a session's name could forge a change, and `less -R` obeys control sequences.
    for lines in *map(_lines, report.changes), map(_removal_line, report.removals):
        for line in lines:
            click.echo(printable(line))
    if not any(report):
        click.echo(printable(f"{path}: no changes{'' if recursive else '; --recursive looks below it'}"), err=True)
    elif omits_children:
        click.echo(printable(f"{path}: the changes of its children are not listed; --recursive lists them"), err=True)


def _is_later(first: int | datetime | None, second: int | datetime | None) -> bool:
    """Compare two zxids or two times. Return False for other pairs, whose order only the server knows."""
    if isinstance(first, int) and isinstance(second, int):
        return first > second
    return isinstance(first, datetime) and isinstance(second, datetime) and first > second


async def _require_known(client: Client, path: str) -> None:
    """Raise `NoNode` if a znode neither exists nor has a change in any period. Its path is probably mistyped."""
    if await client.exists(path) is None:
        ever = await Admin(client).history.changes(path, limit=1, max_data_bytes=0)
        if not ever.items and not ever.is_filtered:
            reach = f", nor in the history since {format_time(ever.gap.time)}" if ever.gap else ""
            raise NoNode(path, summary=f"no such znode{reach}")


async def _has_had_children(client: Client, path: str, changes: Sequence[PastChange]) -> bool:
    """Return whether a znode has or had children, according to its present `Stat` or to one of its `changes`."""
    stats = [change.old.stat for change in changes if change.old]
    with suppress(NoAuth):
        stats += filter(None, [await client.exists(path)])
    return any(stat.cversion for stat in stats)


async def _read_all(client: Client, query: _Query) -> _Report:
    path, since, until, recursive, most = query
    found = await Admin(client).history.changes(
        path, since=since, until=until, recursive=recursive, limit=most + 1, max_data_bytes=MAX_DATA_BYTES
    )
    return _Report(found.items[-most:], found.gap, found.is_filtered, len(found.items) > most)


async def _read_digest(client: Client, query: _Query) -> _Report:
    """Read the past of a subtree, or else of one znode and of the recipe at its path."""
    path, since, until, recursive, most = query
    digest = Digest(path, most, recursive=recursive)
    reads_below = recursive or await _may_have_inner_znodes(client, path)
    held = await Admin(client).history.holders(path, since=since, until=until, recursive=reads_below)
    holders = digest.take_holders(held.items)
    selection = Selection(path, HistoryScope.SUBTREE if reads_below else HistoryScope.ZNODE, False, MAX_DATA_BYTES)
    limit = inf if reads_below or holders else most + 1  # no change of a single plain znode is routine
    coverage, _ = await HistoryReader(client).read_period(selection, digest.add_change, since, until, limit)
    changes, summaries, removals = digest.take_changes(), digest.take_summaries(), digest.take_removals()
    gap = max(filter(None, (coverage.gap, held.gap)), default=None)
    is_filtered = coverage.is_filtered or held.is_filtered
    return _Report(changes, gap, is_filtered, digest.is_truncated, holders, summaries, removals, digest.take_ends())


async def _read_item(client: Client, query: _Query, item: ItemId, *, lists_all: bool) -> _Report:
    """Read the past of an item, in the queue and among the dead letters."""
    paths = [join(join(item.queue, directory), item.name) for directory in (ITEMS, DEAD)]
    read = partial(Admin(client).history.changes, since=query.since, recursive=True, max_data_bytes=MAX_DATA_BYTES)
    queued = await read(paths[0], until=query.until)
    dead = await read(paths[1], until=queued.zxid if query.until is None else query.until)  # no half of a move
    changes, events = sorted(queued.items + dead.items, key=lambda change: change.zxid), []
    if not lists_all:
        events = [event for _, each in groupby(changes, lambda change: change.zxid) for event in item_events(each)]
        changes = [each for each in changes if not (role_of(each.path, b"") or recipe_of(each.path, each.type, b""))]
    gap, is_truncated = queued.gap or dead.gap, max(len(changes), len(events)) > query.most
    is_filtered = queued.is_filtered or dead.is_filtered
    return _Report(changes[-query.most :], gap, is_filtered, is_truncated, events=events[-query.most :])


async def _may_have_inner_znodes(client: Client, path: str) -> bool:
    for name in INNER_NAMES:
        with suppress(NoAuth):
            if await client.exists(join(path, name)):
                return True
    return False


def _warnings(report: _Report) -> Iterator[str]:
    if report.gap is not None:
        start = f"{format_time(report.gap.time)} (zxid {report.gap.zxid})"
        if report.gap.is_clock_jump:
            yield f"GAP: the cluster's clock was set at {start}; for earlier changes, pass zxids instead of times"
        else:
            yield f"GAP: changes up to {start} are unknown, because the history does not reach back further"
    if report.is_filtered:
        yield f"HIDDEN: ACLs hide changes; to see all, {AS_SUPERUSER}"
    if report.is_truncated:
        yield "MORE: older items are left out; raise --max, or choose an earlier --until"


def _summary_table(summaries: Sequence[Summary]) -> PlainTable:
    table = PlainTable("kind", "path", "routine (`coord history PATH` has more)")
    for path, kind, counts in summaries:
        table.add_row(kind, path, ", ".join(f"{count(number)} {label}" for label, number in counts.items()))
    return table


def _holder_table(holders: Sequence[Tenure], ends: Mapping[str, ItemEvent], root: str) -> PlainTable:
    names = [f"{role.title} {role.part}".rstrip() for role in map(role_in, holders)]
    with_paths = any(name != root for name in names)
    table = PlainTable("token", *(["path"] if with_paths else []), "holder", "from", "until", "held", "end", numbers=1)
    for holder, what in zip(holders, names, strict=True):
        since, until = holder.since, holder.until
        times = format_time(since) if since else "(unknown)", format_time(until) if until else "(still held)"
        held = duration((until - since).total_seconds()) if since and until else ""
        end = _end_of(holder, ends) or ""
        if holder.ended_by and holder.reason in (DeletionReason.DELETED, DeletionReason.REVOKED):
            end += f" by {_name(holder.ended_by)}"
        elif event := ends.get(holder.znode):
            if holder.reason is DeletionReason.RELEASED:
                end = _title(event)
            end += f": {shortened(event.error, MAX_TEXT_CHARACTERS)}" if event.error else ""
        name = holder.name or _name(holder.owner)
        table.add_row(str(holder.token), *([what] if with_paths else []), name, *times, held, end)
    return table


def _end_of(holder: Tenure, ends: Mapping[str, ItemEvent]) -> str | None:
    """Return why a holding has ended. The holder of an item releases its claim whatever the attempt's result is."""
    if holder.kind is HoldingKind.ITEM and holder.reason is DeletionReason.RELEASED:
        return ends[holder.znode].kind if holder.znode in ends else "ended"
    return _words(holder.reason)


def _title(event: ItemEvent) -> str:
    return "moved to the dead letters" if event.kind is ItemEventKind.DEAD else event.kind


def _event_table(events: Sequence[ItemEvent]) -> PlainTable:
    table = PlainTable("zxid", "time", "event", "by", "details", numbers=1)
    for event in events:
        change, details = event.change, event.error
        actor = change.owner or change.author
        if event.kind is ItemEventKind.ADDED and change.new:
            details = shortened((change.new.data or b"").decode(errors="backslashreplace"), MAX_TEXT_CHARACTERS)
        elif event.kind is ItemEventKind.LOST:
            by = f" by {_name(change.author)}" if change.author and change.author != change.owner else ""
            details = f"{_words(change.reason)}{by}"
        table.add_row(str(change.zxid), format_time(change.time), _title(event), _name(actor) if actor else "", details)
    return table


def _removal_line(removal: Removal) -> str:
    first = removal.first
    by = f" by {_name(first.author)}" if first.author else ""
    what = f"{removal.path}  {count(removal.znodes)} znodes{by}"
    return f"{format_time(first.time)}  REMOVED  {what}; the state before is --at {first.zxid - 1}"


def _lines(change: PastChange) -> Iterator[str]:
    """Yield the line that names a change, and then the differences of the data."""
    words = [format_time(change.time), _type_of(change), change.path, f"zxid {change.zxid}"]
    if change.type is EventType.DATA_CHANGED and change.new:
        words.append(f"version {change.new.stat.version}")
    if change.author:
        words.append(f"by {_name(change.author)}")
    if change.owner and change.owner != change.author:
        words.append(f"owner {_name(change.owner)}")
    if change.reason and change.owner:
        words.append(f"reason: {_words(change.reason)}")
    elif change.reason is DeletionReason.EXPIRED:  # the word "expired" alone would suggest a lost lock
        words.append("by the cluster, as an empty container or after its TTL")
    yield "  ".join(words)
    yield from (f"  {line}" for line in differences(change, MAX_DATA_BYTES, MAX_DIFF_LINES))


def _type_of(change: PastChange) -> str:
    return "ACL_CHANGED" if change.type is EventType.NONE else change.type.name


def _words(reason: DeletionReason | None) -> str | None:
    return reason.name.lower().replace("_", " ") if reason else None


def _name(actor: Actor) -> str:
    name = actor.name or f"{actor.kind} {format_id(actor.id)}"
    return f"{name} ({actor.address})" if actor.address else name


def _document(query: _Query, report: _Report) -> dict[str, Any]:
    since, until = (_time(each) if isinstance(each, datetime) else each for each in (query.since, query.until))
    return {
        "path": query.path,
        "since": since,
        "until": until,
        "routine": [summary._asdict() for summary in report.summaries],
        "holders": [_holder_document(holder, report.ends) for holder in report.holders],
        "events": list(map(_event_document, report.events)),
        "changes": list(map(_change_document, report.changes)),
        "removals": list(map(_removal_document, report.removals)),
        "gap": report.gap and {"zxid": report.gap.zxid, "time": _time(report.gap.time)},
        "is_filtered": report.is_filtered,
        "is_truncated": report.is_truncated,
    }


def _time(moment: datetime | None) -> str | None:
    return None if moment is None else iso_time(ms_of(moment))


def _removal_document(removal: Removal) -> dict[str, Any]:
    first = removal.first
    return {
        "time": _time(first.time),
        "path": removal.path,
        "znodes": removal.znodes,
        "author": _actor_document(first.author),
        "before": first.zxid - 1,
    }


def _event_document(event: ItemEvent) -> dict[str, Any]:
    change = event.change
    return {
        "time": _time(change.time),
        "zxid": change.zxid,
        "event": event.kind,
        "by": _actor_document(change.owner or change.author),
        "reason": _words(change.reason) if event.kind is ItemEventKind.LOST else None,
        "error": event.error or None,
    }


def _holder_document(holder: Tenure, ends: Mapping[str, ItemEvent]) -> dict[str, Any]:
    role, end = role_in(holder), ends.get(holder.znode)
    return {
        "path": role.recipe.path,
        "kind": role.recipe.kind,
        "part": role.part or None,
        "name": holder.name,
        "token": holder.token,
        "znode": holder.znode,
        "owner": _actor_document(holder.owner),
        "from": _time(holder.since),
        "until": _time(holder.until),
        "reason": _end_of(holder, ends),
        "error": (end and end.error) or None,
        "ended_by": _actor_document(holder.ended_by),
    }


def _change_document(change: PastChange) -> dict[str, Any]:
    has_data = change.type is not EventType.NONE
    return {
        "time": _time(change.time),
        "zxid": change.zxid,
        "type": _type_of(change),
        "path": change.path,
        "author": _actor_document(change.author),
        "owner": _actor_document(change.owner),
        "reason": _words(change.reason),
        "old": _znode_document(change.old, has_data=has_data),
        "new": _znode_document(change.new, has_data=has_data),
    }


def _znode_document(znode: PastZnode | None, *, has_data: bool) -> dict[str, Any] | None:
    """Return a version of a znode. A cut or dropped value has no key `data`, so no script takes it for the whole."""
    if znode is None:
        return None
    is_whole = has_data and not znode.is_data_dropped and znode.stat.data_length <= MAX_DATA_BYTES
    return {**(data_document(znode.data or b"") if is_whole else {}), "stat": stat_document(znode.stat)}


def _actor_document(actor: Actor | None) -> dict[str, Any] | None:
    if actor is None:
        return None
    return {"id": format_id(actor.id), "kind": actor.kind, "name": actor.name, "address": actor.address}
