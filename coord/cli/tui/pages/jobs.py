"""The page with the queues, partitions and periodic jobs."""

from functools import partial

from rich.console import RenderableType

from coord.cli.common.formatting import count, duration
from coord.cli.tui.data.rows import Row
from coord.cli.tui.data.view import ClusterView
from coord.cli.tui.listing import list_jobs, locate_selection
from coord.cli.tui.state import Sort, UiState
from coord.cli.tui.widgets.docked import Docked
from coord.cli.tui.widgets.styles import LABEL, TROUBLE, TROUBLE_MARK
from coord.cli.tui.widgets.table import NARROW, USUAL, Column, ScrollingTable
from coord.cli.tui.widgets.text import make_line, render_list_title
from coord.cli.tui.widgets.times import format_hold


def render_jobs(view: ClusterView, state: UiState, *, has_selection: bool = True) -> RenderableType:
    rows = list_jobs(view, state)
    title = render_list_title(
        "JOBS",
        len(rows),
        len(list_jobs(view, UiState())),
        "last known" if view.are_rows_old else "",
        "" if state.sort is Sort.PATH else f"by {state.sort}",
        problem=view.why_incomplete,
        filter_text=state.page.filter_text,
    )
    if not rows:
        return Docked(make_line("   no queues, partitions or periodic jobs to list", style=LABEL), top=title)

    columns: list[Column[Row]] = [
        Column("kind", lambda row: row.kind, min_screen_width=NARROW, style=LABEL),
        Column("path", lambda row: row.path, is_name=True),
        Column("holder", _format_holders, min_screen_width=NARROW, is_name=True),
        Column("held", partial(_format_longest_hold, view), width=7, min_screen_width=USUAL, justify="right"),
        Column("remaining", _format_remaining, width=9, min_screen_width=USUAL, justify="right"),
        Column("state", lambda row: row.summary.text, width=16),
    ]
    table = ScrollingTable(
        columns,
        rows,
        locate_selection([row.id for row in rows], state.page.selection) if has_selection else None,
        row_style=lambda row: TROUBLE if row.trouble else "",
        row_mark=lambda row: TROUBLE_MARK if row.trouble else "",
    )
    return Docked(table, top=title)


def _format_holders(row: Row) -> str:
    if not row.holders:
        return ""
    first, *others = dict.fromkeys(holder.name for holder in row.holders)  # one worker holds many parts
    return f"{first} +{count(len(others))}" if others else first


def _format_longest_hold(view: ClusterView, row: Row) -> str:
    return format_hold(view, max(row.holders, key=view.hold_seconds)) if row.holders else ""


def _format_remaining(row: Row) -> str:
    return "" if row.remaining_ms is None else duration(row.remaining_ms / 1000)
