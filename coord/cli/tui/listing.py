"""List of all holdings: recipes with their queues, znodes, and leases. Only the visible lines are rendered."""

from collections.abc import Sequence
from typing import Final

from rich.cells import cell_len

from coord.admin import HoldingKind
from coord.admin.recognition import Container
from coord.cli.common.formatting import duration
from coord.cli.tui.frame import CUT, RULE, SELECTED, Line, shortened
from coord.cli.tui.holdings import Holding, QueuedZnode, single_znode
from coord.cli.tui.layout import GAP, NARROW, Column, heading, list_title, row, visible, widths_of
from coord.cli.tui.model import ClusterView
from coord.cli.tui.screen import Screen, Sort, position_in, rows_of
from coord.cli.tui.styles import LABEL, remaining_bar
from coord_protocol.printable import printable

_ABBREVIATIONS: Final = {
    "election": "elect",
    "semaphore": "sem",
    "session": "sess",
    "partitions": "parts",
    "service": "svc",
}
_BEFORE_SUMMARY: Final = 4  # columns; the summary of a recipe takes the place of all further columns


def listing(model: ClusterView, screen: Screen, rows: Sequence[Holding], width: int, room: int | None) -> list[Line]:
    """Return the rows around the selected one that fit into `room` lines, or all rows if `room` is None."""
    position = position_in([holding.id for holding in rows], screen.page)
    shown = [rows[each] for each in visible(len(rows), position, room)]
    selected = rows[position] if rows and room is not None else None  # `--once` has no selection
    if room is None:
        shown = [line for holding in shown for line in _with_members(holding)]
    placed = widths_of(_columns(model, shown, selected, width), width)
    lines = [
        _list_heading(model, screen, len(rows), width),
        heading(placed),
        *(_row(placed, holding, "bold" if holding is selected else "", width) for holding in shown),
    ]
    if not rows and model.members:
        empty = "the present holders are unknown" if model.are_holdings_old else "nothing is held"
        lines.append([(f"  {'nothing matches the filter' if screen.page.filter else empty}", LABEL)])
    return lines[:room]


def _row(placed: Sequence[tuple[Column[Holding], int]], holding: Holding, style: str, width: int) -> Line:
    if not holding.summary:
        return row(placed, holding, style)
    line = row(placed[:_BEFORE_SUMMARY], holding, style)
    return [*line, (shortened(GAP + holding.summary, width - sum(cell_len(text) for text, _ in line)), style)]


def _with_members(holding: Holding) -> list[Holding]:
    """Return the holding and, for a group, a row for each member."""
    members = holding.holders if holding.kind is HoldingKind.GROUP else ()
    return [holding, *map(single_znode, members)]


def _columns(
    model: ClusterView, shown: Sequence[Holding], selected: Holding | None, width: int
) -> list[Column[Holding]]:
    """Return the columns of the list. The holder's column grows with the longest name, and may displace the bar."""
    longest = max((cell_len(printable(_holder(holding))) for holding in shown), default=0)
    for_holder = max(min(longest, (width - 20) * 2 // 5), 10)  # up to 10 cells of 40, and 24 of 80
    for_path = max([64, *(cell_len(printable(holding.path or "")) for holding in shown)])
    kind: Column[Holding] = Column("kind", lambda holding, _: holding.kind, 10)
    waiting: Column[Holding] = Column("waiting", _waiting, 8, share=3, rank=1)
    if width <= NARROW:
        kind = Column("kind", lambda holding, _: _ABBREVIATIONS.get(holding.kind, holding.kind), 5)
        waiting = Column("wait", lambda holding, _: str(len(holding.waiting) or ""), 4, rank=1, to_right=True)
    return [
        Column("", lambda holding, _: [(SELECTED if holding is selected else " ", "bold")], 1),
        kind,
        Column(
            "path",
            lambda holding, _: holding.path or RULE,
            16 if width >= 80 else 12,
            share=4,
            most=for_path,
            is_path=True,
        ),
        Column(
            "holder",
            lambda holding, _: _holder(holding),
            for_holder,
            share=2,
            most=max(longest, 10),
            is_path=True,
        ),
        Column(
            "held",
            lambda holding, _: "".join(held_for(model, holding, each) for each in holding.holders[:1]),
            7,
            rank=2,
            to_right=True,
        ),
        Column("", _bar, 6, share=1, most=16, rank=4),
        Column("left", lambda holding, _: _left(holding), 7, rank=3, to_right=True),
        waiting,
    ]


def _list_heading(model: ClusterView, screen: Screen, matching: int, width: int) -> Line:
    listed = len(rows_of(model.holdings, Screen(shows_all=screen.shows_all))) if screen.page.filter else matching
    order = "the longest queue first" if screen.sort is Sort.WAITING else f"by {screen.sort}"
    what = "LAST KNOWN" if model.are_holdings_old else "HELD"
    return list_title(what, model.why_incomplete, matching, listed, order, screen.page.filter, width)


def held_for(model: ClusterView, holding: Holding, holder: QueuedZnode) -> str:
    """Return how long `holder` has held. If the history does not know it, the age of its znode is an upper bound."""
    if (since := model.holds_since(holding, holder)) is not None:
        return duration(max(model.wall_ms - since, 0) / 1000)
    detail = model.details.get(holder.znode)
    return "" if detail is None else f"≤{duration(max(model.wall_ms - detail.created_ms, 0) / 1000)}"


def _holder(holding: Holding) -> str:
    names = [holder.name for holder in holding.holders]
    if isinstance(holding.kind, Container):  # one worker holds several parts
        names = sorted(set(names))
    return "".join(names[:1]) + (f" +{len(names) - 1}" if len(names) > 1 else "")


def _bar(holding: Holding, cells: int) -> Line | str:
    return "" if holding.first_to_expire is None else remaining_bar(holding.first_to_expire, cells)


def _left(holding: Holding) -> str:
    """Return the remaining time. A "!" marks less than a fifth of the TTL, because colours may not be visible."""
    if (lease := holding.first_to_expire) is None:
        return ""
    return ("!" if lease.remaining_ms * 5 < lease.ttl_ms else "") + duration(lease.remaining_ms / 1000)


def _waiting(holding: Holding, cells: int) -> str:
    """Return the number of waiting contenders, followed by as many of their names as fit into `cells`."""
    if not holding.waiting:
        return ""
    text = f"{len(holding.waiting)}:"
    for contender in holding.waiting:
        if len(text) >= cells:
            break
        text += f" {printable(contender.name)}"
    return text if len(text) <= cells else text[: cells - 1] + CUT
