"""The page with the children of a znode, above the value of the selected child."""

from dataclasses import dataclass
from typing import Final

from rich.console import Console, ConsoleOptions, RenderableType, RenderResult

from coord.admin import RecipeKind
from coord.admin.recognition import KINDS_WITH_CONTENDERS
from coord.cli.common.formatting import count, duration, quantity
from coord.cli.common.subtree_rows import list_subtrees
from coord.cli.tui.data.rows import Row
from coord.cli.tui.data.view import ClusterView, Entry
from coord.cli.tui.listing import list_names, locate_selection
from coord.cli.tui.pages.value import render_preview
from coord.cli.tui.state import UiState
from coord.cli.tui.widgets.docked import Docked, stack
from coord.cli.tui.widgets.styles import LABEL
from coord.cli.tui.widgets.table import NARROW, USUAL, Column, ScrollingTable
from coord.cli.tui.widgets.text import make_line, render_list_title, render_title
from coord_protocol.paths import join

MIN_HEIGHT_FOR_PREVIEW: Final = 14  # lines

_NOT_READ: Final = Entry(None)


def render_tree(view: ClusterView, state: UiState) -> RenderableType:
    page = state.page
    directory = view.page.directory
    if directory.path != page.subject or directory.stat is None:
        return render_title(f"TREE {page.subject}", view.page.problem or "reading")

    names = list_names(directory, page)
    total = directory.stat.num_children
    problem = view.page.problem
    if not problem and len(directory.names) < total:
        problem = "only some, see `coord ls`"
    title = render_list_title(f"TREE {page.subject}", len(names), total, problem=problem, filter_text=page.filter_text)
    if not names:
        reason = "nothing matches the filter" if page.filter_text else "no children"
        return Docked(make_line(f"   {reason}", style=LABEL), top=title)

    selected = locate_selection(names, page.selection)
    children = Docked(ScrollingTable(_make_columns(view), names, selected), top=title)
    return ChildrenWithPreview(children, render_preview(view, state, join(directory.path, names[selected])))


@dataclass(frozen=True, slots=True)
class ChildrenWithPreview:
    """The list of children above the preview, which is left out if the screen is too short."""

    children: RenderableType
    preview: RenderableType

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        if options.height is None or options.height < MIN_HEIGHT_FOR_PREVIEW:
            yield from console.render(self.children, options)
            return
        yield from console.render(stack(self.children, self.preview), options)


def _make_columns(view: ClusterView) -> list[Column[str]]:
    directory = view.page.directory
    rows = {row.path: row for row in view.rows if row.quota is None}
    subtrees, _ = list_subtrees(view.statuses, view.chroot)
    policies = {subtree.path: subtree.policy for subtree in subtrees}

    def format_name(name: str) -> str:
        stat = directory.entries.get(name, _NOT_READ).stat
        return f"{name}/" if stat and stat.num_children else name

    def describe(name: str) -> str:
        path = join(directory.path, name)
        entry = directory.entries.get(name, _NOT_READ)
        holders = _describe_row(rows[path]) if path in rows else ""
        return holders or entry.summary or policies.get(path) or _describe_plain_znode(entry)

    def format_age(name: str) -> str:
        stat = directory.entries.get(name, _NOT_READ).stat
        return duration(view.seconds_since(stat.mtime)) if stat and stat.mtime else ""

    return [
        Column("name", format_name, is_name=True),
        Column("what", describe),
        Column("changed", format_age, width=7, min_screen_width=USUAL, justify="right"),
        Column(
            "value",
            lambda name: _format_value(directory.entries.get(name, _NOT_READ)),
            width=12,
            min_screen_width=NARROW,
        ),
    ]


def _describe_row(row: Row) -> str:
    if row.summary.text:
        return f"{row.kind}: {row.summary.text}"
    if not row.holders or row.kind in (RecipeKind.QUEUE, RecipeKind.PARTITIONS):
        return ""
    holder = row.holders[0]
    if row.kind not in KINDS_WITH_CONTENDERS:
        return f"{holder.lease.kind} {holder.name}"
    waiting = f", {count(len(row.waiters))} waiting" if row.waiters else ""
    return f"{row.kind}: {holder.name}{waiting}"


def _describe_plain_znode(entry: Entry) -> str:
    if entry.stat is None:
        return ""
    if entry.stat.num_children:
        return quantity(entry.stat.num_children, "child", "children")
    if entry.ttl_ms is not None:
        return f"ttl {duration(entry.ttl_ms / 1000)}"
    return "ephemeral" if entry.stat.ephemeral_owner else ""


def _format_value(entry: Entry) -> str:
    if entry.stat is None or not entry.stat.data_length or entry.recipe:
        return ""
    try:
        text = " ".join(entry.data.decode().split())
    except UnicodeDecodeError:
        text = ""
    return text or f"({count(entry.stat.data_length)} bytes)"
