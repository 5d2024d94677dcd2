"""The live part of `coord demo`: the servers, the workers, the leased znodes and the progress of the items."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from rich.console import RenderableType

from coord.cli.common.formatting import count
from coord.cli.demo.items import Items
from coord.cli.demo.lease_expiry import KEY, LOCK
from coord.cli.demo.worker_pool import LEADER as LEADER_PATH
from coord.cli.demo.worker_pool import Worker, WorkerPool, WorkerState
from coord.cli.tui.data.rows import Owner, Row
from coord.cli.tui.data.view import ClusterView, MemberView
from coord.cli.tui.widgets import styles
from coord.cli.tui.widgets.bars import Bar, make_time_bar
from coord.cli.tui.widgets.table import NARROW, Column, ScrollingTable
from coord.cli.tui.widgets.text import FRAME_HEIGHT, render_panel

LOG_BAR_ENTRIES: Final = 150  # the bar shows only the end of the log, where a few seconds of absence are visible
USUAL_LAG: Final = 10  # entries; the servers are not asked at the same instant
MIN_WIDTH_FOR_BARS: Final = NARROW - 5  # cells inside a frame


class Panel(NamedTuple):
    """A part of the screen."""

    content: RenderableType
    height: int
    """Number of lines."""


def render_panels(view: ClusterView, positions: Mapping[str, int], pool: WorkerPool, items: Items) -> Iterator[Panel]:
    """Yield the panels from top to bottom. `positions` has each server's last known log position, by its address."""
    yield _frame("Servers", "each keeps a copy of the log of all changes", _list_servers(view, positions))
    yield _frame("Workers", "all take items, and one leads while it renews its lease", _list_workers(view, pool))

    leased = [row for row in view.rows if row.path in (LOCK, KEY) and row.holders]
    if leased:
        yield _frame("Lease", "a lock and a key that end with their lease", _list_leased(leased))

    done, added = len(items.finishers), len(items.added)
    bar = Bar(done / max(added, 1), f"{done} of {added} done".rjust(17), styles.LOCK)
    columns: list[Column[Bar]] = [Column("", lambda _: "Items", 5, style=styles.TITLE), Column("", lambda bar: bar)]
    yield Panel(ScrollingTable(columns, [bar], has_headings=False), height=1)


def _list_servers(view: ClusterView, positions: Mapping[str, int]) -> ScrollingTable[MemberView]:
    def render_log(member: MemberView) -> Bar:
        lag = max(positions.values(), default=0) - positions.get(member.address, 0)
        if member.status is not None and lag <= USUAL_LAG:
            return Bar(1, "up to date".rjust(12), styles.LOCK)
        return Bar(max(1 - lag / LOG_BAR_ENTRIES, 0), f"{count(lag)} behind".rjust(12), styles.TROUBLE)

    def mark(member: MemberView) -> str:
        if member.status is None:
            return styles.FAILURE_MARK
        return styles.LEADER_MARK if member.number == view.leader else ""

    columns: list[Column[MemberView]] = [
        Column("", lambda member: f"server {member.number or '?'}", 8),
        Column("", lambda member: "down" if member.status is None else member.status.role, 9),
        Column("", lambda member: f"log at {count(positions.get(member.address, 0))}", 12),
        Column("", render_log, min_screen_width=MIN_WIDTH_FOR_BARS),
    ]
    return ScrollingTable(
        columns,
        view.members,
        row_style=lambda member: styles.TROUBLE if member.status is None else "",
        row_mark=mark,
        has_headings=False,
    )


def _list_workers(view: ClusterView, pool: WorkerPool) -> ScrollingTable[str]:
    # This is the servers' answer, so a dead worker remains the leader until its lease has expired.
    leaders = {holder.name: holder for row in view.rows if row.path == LEADER_PATH for holder in row.holders}

    def has_failed(name: str) -> bool:
        return pool.workers[name].state in (WorkerState.KILLED, WorkerState.FROZEN)

    def render_lease(name: str) -> RenderableType:
        if name not in leaders:
            return ""
        return make_time_bar(leaders[name], styles.TROUBLE if has_failed(name) else styles.LEADER)

    def mark(name: str) -> str:
        if has_failed(name):
            return styles.FAILURE_MARK
        return styles.LEADER_MARK if name in leaders else ""

    columns: list[Column[str]] = [
        Column("", lambda name: name, 2),
        Column("", lambda name: _describe_state(pool.workers[name]), 8),
        Column("", lambda name: pool.workers[name].item if pool.workers[name].is_busy else "", 9),
        Column("", lambda name: _describe_leader(leaders[name]) if name in leaders else "", 18),
        Column("", render_lease, min_screen_width=MIN_WIDTH_FOR_BARS),
    ]
    return ScrollingTable(
        columns,
        list(pool.workers),
        row_style=lambda name: styles.TROUBLE if has_failed(name) else "",
        row_mark=mark,
        has_headings=False,
    )


def _describe_state(worker: Worker) -> str:
    if worker.state is WorkerState.RUNNING:
        return "working" if worker.is_busy else "idle"
    return worker.state


def _describe_leader(leader: Owner) -> str:
    return "leader" if leader.info is None else f"leader, token {leader.info.token}"


def _list_leased(rows: Sequence[Row]) -> ScrollingTable[Row]:
    def render_lease(row: Row) -> RenderableType:
        holder = row.holders[0]
        return make_time_bar(holder, styles.LEASE) if holder.lease.kind == "lease" else ""

    columns: list[Column[Row]] = [
        Column("", lambda row: row.path, 9),
        Column("", lambda row: f"held by {row.holders[0].name}", 13),
        Column("", lambda row: ", ".join(f"{waiter.name} waits" for waiter in row.waiters), 9),
        Column("", render_lease, min_screen_width=MIN_WIDTH_FOR_BARS),
    ]
    return ScrollingTable(columns, sorted(rows, key=lambda row: row.path), has_headings=False)


def _frame(title: str, explanation: str, table: ScrollingTable[Any]) -> Panel:
    height = len(table.rows) + FRAME_HEIGHT
    return Panel(render_panel(table, title, explanation, height=height), height)
