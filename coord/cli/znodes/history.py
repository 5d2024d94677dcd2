"""`coord history`: the past holders of a lock, or the past versions of a znode."""

import json
from collections.abc import Iterator, Sequence
from datetime import datetime
from itertools import islice
from typing import Any, Final, NamedTuple

import click

from coord.cli.common.cluster import ClusterOptions, cluster_options, json_option
from coord.cli.common.diffs import diff_lines
from coord.cli.common.formatting import duration
from coord.cli.common.moments import FORMS, format_time, moment_type
from coord.cli.common.tables import PlainTable
from coord.cli.common.znode_documents import data_document, format_id, stat_document
from coord.cli.common.znode_paths import path_argument
from coord_client import Actor, Client, DeletionReason, EventType, Gap, Moment, PastChange, PastZnode, Tenure
from coord_protocol.errors import NoNode
from coord_protocol.paths import parent_of
from coord_protocol.printable import printable

MAX_DATA_BYTES: Final = 64 * 1024  # of one value; 1,000 changes of the largest values would take 2 GB
MAX_DIFF_LINES: Final = 100  # of one change, so that a large value does not hide the other changes


class _Report(NamedTuple):
    """The result of the command. Both lists begin with the oldest item."""

    holders: Sequence[Tenure]
    changes: Sequence[PastChange]
    gap: Gap | None
    is_filtered: bool
    is_truncated: bool
    """Whether --max has left out older items."""


@click.command()
@path_argument
@click.option("--since", type=moment_type, help=f"Begin after this moment: {FORMS}.")
@click.option("--until", type=moment_type, help="End at this moment.")
@click.option("-r", "--recursive", is_flag=True, help="Also show everything that is or was below PATH.")
@click.option("--versions", is_flag=True, help="Show the versions of the znodes, also if they form a lock.")
@click.option(
    "-n", "--max", "most", type=click.IntRange(min=1), default=1000, show_default=True,
    help="Maximum number of holders, and of changes; the newest are shown.",
)  # fmt: skip
@json_option
@cluster_options
def history(
    cluster: ClusterOptions,
    *,
    path: str,
    since: Moment | None,
    until: Moment | None,
    recursive: bool,
    versions: bool,
    most: int,
    as_json: bool,
) -> None:
    """Show what has happened to a znode, the oldest event first. The znode need not exist any more.

    \b
        coord history /locks/report --since 22:00
        coord history /config --recursive --since 2h

    For a lock, an election, a semaphore or a lease, the command lists the holders: name, fencing token, from, until,
    and why the holding ended. For other znodes, it lists the changes with time, zxid and author, and a diff for text.
    Values above 64 KiB are left out; `coord get PATH --at ZXID` prints them.

    Times are shown in UTC, as the cluster recorded them. In options, a time without a zone is local.

    If the result is incomplete, its first lines say so. GAP: the history does not reach back far enough. HIDDEN: ACLs
    hide changes. MORE: --max has left out older items. With --json, see `gap`, `is_filtered` and `is_truncated`.

    Exits with 1 if the znode has never existed.
    """
    if _is_later(since, until):  # the result would look like a period without changes
        raise click.UsageError("--since is later than --until; a time of day is the latest such time in the past")

    async def read(client: Client) -> _Report:
        report = await _read(client, path, since, until, most, recursive=recursive, with_holders=not versions)
        if since is None and until is None and not any(report) and await client.exists(path) is None:
            raise NoNode(path)
        return report

    report = cluster.run(read, is_list=True)
    if as_json:
        click.echo(json.dumps({"path": path, **_document(report)}))
        return
    for warning in _warnings(report):
        click.echo(warning)
    if report.holders:
        _table(report.holders, with_paths=any(holder.path != path for holder in report.holders)).print()
    for change in report.changes:
        # Also in a pipe: a newline in a session's name could forge a change, and `less -R` obeys control sequences.
        click.echo("\n".join(map(printable, _lines(change))))
    if not any(report):
        click.echo(printable(f"{path}: no changes{'' if recursive else '; --recursive looks below it'}"), err=True)


def _is_later(first: Moment | None, second: Moment | None) -> bool:
    """Compare two zxids or two times. Return False for other pairs, whose order only the server knows."""
    if isinstance(first, int) and isinstance(second, int):
        return first > second
    return isinstance(first, datetime) and isinstance(second, datetime) and first > second


async def _read(
    client: Client,
    path: str,
    since: Moment | None,
    until: Moment | None,
    most: int,
    *,
    recursive: bool,
    with_holders: bool,
) -> _Report:
    found = await client.history.changes(
        path, since=since, until=until, recursive=recursive, limit=most + 1, max_data_bytes=MAX_DATA_BYTES
    )
    report = _Report([], found.items[-most:], found.gap, found.is_filtered, len(found.items) > most)
    if not with_holders:
        return report
    held = await client.history.holders(path, since=since, until=until, recursive=recursive)
    locks = {holder.path for holder in held.items}
    queues = {parent_of(holder.znode) for holder in held.items if holder.znode != holder.path}
    return _Report(
        held.items[-most:],
        [change for change in report.changes if not _is_part_of_locking(change, locks, queues)],
        max(filter(None, (report.gap, held.gap)), default=None),
        report.is_filtered or held.is_filtered,
        report.is_truncated or len(held.items) > most,
    )


def _is_part_of_locking(change: PastChange, locks: set[str], queues: set[str]) -> bool:
    """Return whether a change only creates or deletes a contender in one of `queues`, or the empty znode of a lock."""
    if change.type not in (EventType.CREATED, EventType.DELETED):
        return False
    if change.owner is not None and parent_of(change.path) in queues:
        return True
    return change.path in locks and not any(znode and znode.stat.data_length for znode in (change.old, change.new))


def _warnings(report: _Report) -> Iterator[str]:
    if report.gap is not None:
        start = f"{format_time(report.gap.time)} (zxid {report.gap.zxid})"
        if report.gap.is_clock_step:
            yield f"GAP: the cluster's clock was set at {start}; for earlier changes, pass zxids instead of times"
        else:
            yield f"GAP: changes up to {start} are unknown, because the history does not reach back further"
    if report.is_filtered:
        yield "HIDDEN: ACLs hide changes; set COORD_AUTH to credentials that they allow, or to digest:super:PASSWORD"
    if report.is_truncated:
        yield "MORE: older items are left out; raise --max, or choose an earlier --until"


def _table(holders: Sequence[Tenure], *, with_paths: bool) -> PlainTable:
    table = PlainTable("token", *(["path"] if with_paths else []), "holder", "from", "until", "held", "end", numbers=1)
    for holder in holders:
        since, until = holder.since, holder.until
        times = format_time(since) if since else "(unknown)", format_time(until) if until else "(still held)"
        held = duration((until - since).total_seconds()) if since and until else ""
        end = _words(holder.reason) or ""
        if holder.ended_by and holder.reason in (DeletionReason.DELETED, DeletionReason.REVOKED):
            end += f" by {_name(holder.ended_by)}"
        name = holder.name or _name(holder.owner)
        table.add_row(str(holder.token), *([holder.path] if with_paths else []), name, *times, held, end)
    return table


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
    if change.type is not EventType.NONE:
        yield from (f"  {line}" for line in _differences(change.old, change.new))


def _differences(old: PastZnode | None, new: PastZnode | None) -> Iterator[str]:
    old_size, new_size = (znode.stat.data_length if znode else 0 for znode in (old, new))
    if any(znode and znode.is_data_dropped for znode in (old, new)):
        yield f"large data, no longer kept: {old_size:,} bytes -> {new_size:,} bytes"
        return
    if max(old_size, new_size) > MAX_DATA_BYTES:
        yield f"large data: {old_size:,} bytes -> {new_size:,} bytes"
        return
    lines = diff_lines(*(znode.data if znode and znode.data else b"" for znode in (old, new)))
    yield from islice(lines, MAX_DIFF_LINES)
    if more := sum(1 for _ in lines):
        yield f"… {more:,} more lines"


def _type_of(change: PastChange) -> str:
    return "ACL_CHANGED" if change.type is EventType.NONE else change.type.name


def _words(reason: DeletionReason | None) -> str | None:
    return reason.name.lower().replace("_", " ") if reason else None


def _name(actor: Actor) -> str:
    name = actor.name or f"{actor.kind} {format_id(actor.id)}"
    return f"{name} ({actor.address})" if actor.address else name


def _document(report: _Report) -> dict[str, Any]:
    return {
        "holders": list(map(_holder_document, report.holders)),
        "changes": list(map(_change_document, report.changes)),
        "gap": report.gap and {"zxid": report.gap.zxid, "time": format_time(report.gap.time)},
        "is_filtered": report.is_filtered,
        "is_truncated": report.is_truncated,
    }


def _holder_document(holder: Tenure) -> dict[str, Any]:
    return {
        "path": holder.path,
        "kind": holder.kind,
        "name": holder.name,
        "token": holder.token,
        "znode": holder.znode,
        "owner": _actor_document(holder.owner),
        "from": holder.since and format_time(holder.since),
        "until": holder.until and format_time(holder.until),
        "reason": _words(holder.reason),
        "ended_by": _actor_document(holder.ended_by),
    }


def _change_document(change: PastChange) -> dict[str, Any]:
    has_data = change.type is not EventType.NONE
    return {
        "time": format_time(change.time),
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
