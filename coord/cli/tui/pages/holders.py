"""The first page: the list of locks and other recipes, above the newest events."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from rich.console import Console, ConsoleOptions, Group, RenderableType, RenderResult
from rich.layout import Layout

from coord.admin import RecipeKind
from coord.cli.common.formatting import count, duration
from coord.cli.common.subtree_rows import list_subtrees
from coord.cli.tui.data.rows import Row, Trouble
from coord.cli.tui.data.view import ClusterView
from coord.cli.tui.listing import list_rows, locate_selection
from coord.cli.tui.pages.events import render_newest_events
from coord.cli.tui.state import PageState, Sort, UiState
from coord.cli.tui.widgets.cluster import is_in_trouble, render_diagnosis, render_members, render_subtrees
from coord.cli.tui.widgets.docked import Docked
from coord.cli.tui.widgets.styles import LABEL, TROUBLE, TROUBLE_MARK, URGENT
from coord.cli.tui.widgets.table import MEDIUM, NARROW, WIDE, Column, ScrollingTable
from coord.cli.tui.widgets.text import make_line, render_list_title
from coord.cli.tui.widgets.times import format_hold

MIN_LIST_HEIGHT: Final = 5  # lines for the title, the headings and three rows
MIN_HEIGHT_FOR_EVENTS: Final = 10  # lines
MAX_TROUBLED_SUBTREES: Final = 3
MAX_NAMED_CLIENTS: Final = 3  # in the last column; the details list all clients
MIN_STATUS_WIDTH: Final = len("12 waiting")
MAX_STATUS_WIDTH: Final = len("long hold, 123 waiting")

SHORT_KINDS: Final = {"election": "elect", "semaphore": "sem", "session": "sess", "partitions": "parts"}


def render_holders(view: ClusterView, state: UiState) -> RenderableType:
    return Docked(HolderList(view, state), top=_render_cluster_trouble(view), min_body_height=MIN_LIST_HEIGHT)


def _render_cluster_trouble(view: ClusterView) -> RenderableType:
    """Return the members, subtrees and diagnosis that need attention; nothing for a healthy cluster."""
    parts = []
    if view.diagnosis or any(map(is_in_trouble, view.members)):
        parts.append(render_members(view))
    subtrees, _ = list_subtrees(view.statuses, view.chroot)
    troubled = [subtree for subtree in subtrees if subtree.has_trouble]
    parts.append(render_subtrees(troubled[:MAX_TROUBLED_SUBTREES], len(troubled[MAX_TROUBLED_SUBTREES:])))
    return Group(*parts, render_diagnosis(view))


@dataclass(frozen=True, slots=True)
class HolderList:
    """The list and the newest events. Without a height, as for `--once`, it has all rows and no selection."""

    view: ClusterView
    state: UiState

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        rows = list_rows(self.view, self.state)
        selected = None
        if options.height is not None:
            selected = locate_selection([row.id for row in rows], self.state.page.selection)

        table = ScrollingTable(
            _make_columns(self.view, rows, options.max_width),
            rows,
            selected,
            row_style=_choose_style,
            row_mark=lambda row: TROUBLE_MARK if row.trouble else "",
        )
        holders = Docked(table if rows else self._explain_empty_list(), top=self._render_title(rows))
        events = render_newest_events(self.view, self.state)

        if options.height is None:
            yield Group(holders, events)
            return
        has_events = options.height >= MIN_HEIGHT_FOR_EVENTS
        layout = Layout()
        layout.split_column(Layout(holders, ratio=3), Layout(events, ratio=1, visible=has_events))
        yield from console.render(layout, options)

    def _render_title(self, rows: Sequence[Row]) -> RenderableType:
        view = self.view
        state = self.state
        total = len(list_rows(view, replace(state, page=PageState()))) if state.page.filter_text else len(rows)
        facts = []
        if troubled := [row for row in rows if row.trouble]:
            facts.append(f"{count(len(troubled))} in trouble")
        if state.sort is not Sort.TROUBLE:
            facts.append(f"by {state.sort}")
        title = "LAST KNOWN" if view.are_rows_old else "HELD"
        return render_list_title(
            title, len(rows), total, *facts, problem=view.why_incomplete, filter_text=state.page.filter_text
        )

    def _explain_empty_list(self) -> RenderableType:
        if self.state.page.filter_text:
            reason = "nothing matches the filter"
        elif self.view.are_rows_old or not self.view.members:
            reason = "the present holders are unknown"
        else:
            reason = "nothing is held"
        return make_line(f"   {reason}", style=LABEL)


def _make_columns(view: ClusterView, rows: Sequence[Row], screen_width: int) -> list[Column[Row]]:
    # Names take precedence over a healthy status, but not over trouble.
    trouble_widths = [min(len(_format_status(row)), MAX_STATUS_WIDTH) for row in rows if row.trouble]
    status_width: int | None = max([MIN_STATUS_WIDTH, *trouble_widths])
    if screen_width >= WIDE:
        status_width = None

    kind: Column[Row] = Column("kind", lambda row: row.label, width=10, style=LABEL)
    if screen_width < MEDIUM:
        kind = Column("kind", _abbreviate_kind, width=5, min_screen_width=NARROW, style=LABEL)
    return [
        kind,
        Column("path", lambda row: row.path or "─", is_name=True),
        Column("holder", _format_holders, is_name=True),
        Column("held", partial(_format_longest_hold, view), width=7, justify="right"),
        Column("left", _format_remaining, width=6, min_screen_width=MEDIUM, justify="right", style=LABEL),
        Column("ttl", _format_ttl, width=6, min_screen_width=WIDE, justify="right", style=LABEL),
        Column("status", _format_status, width=status_width, min_screen_width=NARROW, style=LABEL),
        Column("details", _format_remarks, width=7, min_screen_width=WIDE, style=LABEL),
    ]


def _choose_style(row: Row) -> str:
    if Trouble.EXPIRING in row.trouble:
        return URGENT
    return TROUBLE if row.trouble else ""


def _abbreviate_kind(row: Row) -> str:
    return SHORT_KINDS.get(row.label, row.label)


def _has_parts(row: Row) -> bool:
    return row.kind in (RecipeKind.QUEUE, RecipeKind.PARTITIONS)


def _list_holder_names(row: Row) -> list[str]:
    names = [holder.name for holder in row.holders]
    return list(dict.fromkeys(names)) if _has_parts(row) else names  # one worker holds many parts


def _format_holders(row: Row) -> str:
    return _abbreviate_names(_list_holder_names(row), max_named=1)


def _abbreviate_names(names: Sequence[str], max_named: int) -> str:
    text = ", ".join(names[:max_named])
    if len(names) > max_named:
        text += f" +{count(len(names) - max_named)}"
    return text


def _format_longest_hold(view: ClusterView, row: Row) -> str:
    return format_hold(view, max(row.holders, key=view.hold_seconds)) if row.holders else ""


def _format_remaining(row: Row) -> str:
    return "" if row.remaining_ms is None else duration(row.remaining_ms / 1000)


def _format_ttl(row: Row) -> str:
    return duration(row.holders[0].lease.ttl_ms / 1000) if row.holders else ""


def _format_status(row: Row) -> str:
    if row.trouble:
        return ", ".join(row.trouble.values())
    if row.summary.text:
        return row.summary.text
    return f"{count(len(row.waiters))} waiting" if row.waiters else ""


def _format_remarks(row: Row) -> str:
    """Return what the status leaves out: the state behind the trouble, the next waiters, or the other holders."""
    if row.trouble and row.summary.text:
        return row.summary.text
    if row.waiters and not _has_parts(row):
        return "next " + _abbreviate_names([waiter.name for waiter in row.waiters], MAX_NAMED_CLIENTS)
    if others := _list_holder_names(row)[1:]:
        return "also " + _abbreviate_names(others, MAX_NAMED_CLIENTS)
    return ""
