"""The pages of the tree: the children of a znode, and the value of a znode with its history."""

from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Final

from rich.cells import chop_cells

from coord.admin import HoldingKind
from coord.admin.recognition import Container
from coord.cli.common.formatting import count, duration
from coord.cli.common.shortening import shortened
from coord.cli.tui.frame import DOT, SELECTED, Line
from coord.cli.tui.holdings import WITH_QUEUE, Holding
from coord.cli.tui.layout import Column, clock, list_title, ruled, table, visible
from coord.cli.tui.model import ClusterView, Entry, ZnodeLine
from coord.cli.tui.screen import Screen, names_of, position_in
from coord.cli.tui.styles import LABEL, TITLE, TROUBLE
from coord.cli.tui.subtrees import subtree_rows
from coord_protocol.paths import join
from coord_protocol.printable import printable

MIN_ROOM_FOR_PREVIEW: Final = 14  # lines

_NOT_READ: Final = Entry(None)
_DIFF_STYLES: Final = {"+": "cyan", "-": "magenta"}


def directory(model: ClusterView, screen: Screen, width: int, room: int) -> list[Line]:
    """Return at most `room` lines: the children around the selected one, and below them a preview of that child."""
    page, listed = screen.page, model.directory
    path = shortened(page.subject, max(width // 2, 1), is_name=True)
    if listed.path != page.subject or listed.stat is None:
        return [ruled(f"TREE {path}", TITLE, f" {model.page_problem or 'reading'}", width)][:room]
    names = names_of(listed, page)
    position = position_in(names, page)
    for_list = min(len(names) + 3, room * 3 // 5) if room >= MIN_ROOM_FOR_PREVIEW and names else room
    shown = [names[place] for place in visible(len(names), position, for_list)]
    current = names[position] if names else ""
    is_cut_short = len(listed.names) < listed.stat.num_children
    problem = model.page_problem or ("only the newest, see `coord ls`" if is_cut_short else "")
    lines = [
        list_title(f"TREE {path}", problem, len(names), listed.stat.num_children, "", page.filter, width),
        *table(_columns(model, current), shown, width, lambda name: "bold" if name == current else ""),
    ]
    if not names:
        return [*lines, [(f"  {'nothing matches the filter' if page.filter else 'no children'}", LABEL)]][:room]
    lines += [[]] * (for_list - len(lines))
    selected, for_preview = join(listed.path, current), room - for_list
    if for_preview and model.versions.path == selected:
        value = model.versions.value[: max(for_preview // 3, 1)]
        lines += _znode_lines(model, screen, selected, value, 0, width, for_preview)
    return lines[:room]


def _columns(model: ClusterView, selected: str) -> list[Column[str]]:
    parent, entries = model.directory.path, model.directory.entries
    holdings = {holding.id: holding for holding in model.holdings}
    policies = {row.path: row.policy for row in subtree_rows(model.statuses, model.chroot)[0]}

    def name(child: str) -> str:
        stat = entries.get(child, _NOT_READ).stat
        return f"{child}/" if stat and stat.num_children else child

    def what(child: str) -> str:
        path, (stat, _data, _recipe, summary) = join(parent, child), entries.get(child, _NOT_READ)
        if described := (_held(holdings[path]) if path in holdings else "") or summary or policies.get(path):
            return described
        if stat and stat.num_children:
            return "1 child" if stat.num_children == 1 else f"{count(stat.num_children)} children"
        return "ephemeral" if stat and stat.ephemeral_owner else ""

    def changed(child: str) -> str:
        stat = entries.get(child, _NOT_READ).stat
        return duration(max(model.wall_ms - stat.mtime, 0) / 1000) if stat and stat.mtime else ""

    return [
        Column("", lambda child: SELECTED if child == selected else "", 1),
        Column("name", name, 4, share=4, is_name=True),
        Column("what", what, 4, share=4),
        Column("changed", changed, 7, rank=2, to_right=True),
        Column("value", lambda child: _value(entries.get(child, _NOT_READ)), 12, share=1, rank=1),
    ]


def _held(holding: Holding) -> str:
    if holding.summary.text or not holding.holders or isinstance(holding.kind, Container):
        return holding.summary.text and f"{holding.kind}: {holding.summary.text}"
    if holding.kind in (HoldingKind.GROUP, HoldingKind.SERVICE):
        return f"{holding.kind} of {count(len(holding.holders))}"
    name = holding.holders[0].name
    if holding.kind not in WITH_QUEUE:
        return f"{holding.holders[0].lease.kind} {name}"
    return f"{holding.kind}: {name}" + (f", {count(len(holding.waiting))} waiting" if holding.waiting else "")


def _value(entry: Entry) -> str:
    if entry.stat is None or not entry.stat.data_length or entry.recipe:
        return ""
    try:
        text = " ".join(entry.data.decode().split())
    except UnicodeDecodeError:
        text = ""
    return text or f"({count(entry.stat.data_length)} bytes)"


def znode(model: ClusterView, screen: Screen, width: int, room: int) -> list[Line]:
    """Return at most `room` lines of a znode's value and history, from the selected line on."""
    path = screen.page.subject
    if model.versions.path != path or model.versions.version is None:
        return [ruled(f"VALUE {path}", TITLE, f" {model.page_problem or 'reading'}", width)][:room]
    return _znode_lines(model, screen, path, model.versions.value, int(screen.page.selected or 0), width, room)


def _znode_lines(
    model: ClusterView, screen: Screen, path: str, value: Sequence[str], first: int, width: int, room: int
) -> list[Line]:
    def wrapped(text: str, style: str) -> Iterator[Line]:
        for part in chop_cells(printable(text), max(width - 4, 2)) or [""]:
            yield [("   ", ""), (part, style)]

    def lines_of(change: ZnodeLine) -> Iterator[Line]:
        if change.at_ms is None:
            yield from wrapped(change.text, _DIFF_STYLES.get(change.text[:1], LABEL))
        else:
            time = clock(change.at_ms, model.wall_ms, screen.zone)
            yield [(f" {time}  ", LABEL), (change.text, TROUBLE if change.text.startswith("GAP") else "")]

    versions = model.versions
    what = f"VALUE {shortened(path, max(width - 20, 1), is_name=True)}"
    lines = chain(
        [ruled(what, TITLE, f" {model.page_problem}".rstrip() or ("" if value else " is empty"), width)],
        chain.from_iterable(wrapped(text, "") for text in value[first:]),
        [ruled("HISTORY", TITLE, f" {DOT} {'the newest first' if versions.changes else 'no changes'}", width)],
        chain.from_iterable(map(lines_of, versions.changes[max(first - len(value), 0) :])),
    )
    return list(islice(lines, room))
