"""List of all holdings: recipes with their queues, znodes, and leases. Only the visible lines are rendered."""

from collections.abc import Callable, Sequence
from typing import Final

from coord.admin import HoldingKind
from coord.admin.recognition import Container
from coord.cli.common.formatting import count, duration
from coord.cli.tui.frame import DOT, IN_TROUBLE, RULE, SELECTED, Line
from coord.cli.tui.holdings import Holding, QueuedZnode, Trouble, single_znode
from coord.cli.tui.layout import MEDIUM, WIDE, Column, list_title, table, visible
from coord.cli.tui.model import ClusterView
from coord.cli.tui.screen import Screen, Sort, position_in, rows_of
from coord.cli.tui.styles import LABEL, TROUBLE, URGENT

MIN_STATUS: Final = 9  # cells, as in "2 waiting"; beyond that, names take precedence over a healthy status
MAX_NAMED: Final = 3  # contenders that the last column names; the details list all

_ABBREVIATIONS: Final = {
    "election": "elect",
    "semaphore": "sem",
    "session": "sess",
    "partitions": "parts",
    "service": "svc",
}


def listing(model: ClusterView, screen: Screen, rows: Sequence[Holding], width: int, room: int | None) -> list[Line]:
    """Return the rows around the selected one that fit into `room` lines, or all rows if `room` is None."""
    position = position_in([holding.id for holding in rows], screen.page)
    shown = [rows[each] for each in visible(len(rows), position, room)]
    selected = rows[position] if rows and room is not None else None  # `--once` has no selection
    if room is None:
        shown = [line for holding in shown for line in _with_members(holding)]

    def style(holding: Holding) -> str:
        colour = URGENT if Trouble.EXPIRING in holding.trouble else TROUBLE if holding.trouble else ""
        return f"bold {colour}".strip() if holding is selected else colour

    lines = [_title(model, screen, rows, width), *table(_columns(model, shown, selected, width), shown, width, style)]
    if not rows and model.members:
        empty = "the present holders are unknown" if model.are_holdings_old else "nothing is held"
        lines.append([(f"  {'nothing matches the filter' if screen.page.filter else empty}", LABEL)])
    return lines[:room]


def _with_members(holding: Holding) -> list[Holding]:
    """Return the holding and, for a group, a row for each member."""
    members = holding.holders if holding.kind is HoldingKind.GROUP else ()
    return [holding, *map(single_znode, members)]


def _columns(
    model: ClusterView, shown: Sequence[Holding], selected: Holding | None, width: int
) -> list[Column[Holding]]:
    """Return the columns. Their choice depends only on the width, so no column appears when a holder changes."""

    def mark(holding: Holding) -> str:
        return (SELECTED if holding is selected else " ") + (IN_TROUBLE if holding.trouble else "")

    def of_first(cell: Callable[[Holding, QueuedZnode], str]) -> Callable[[Holding], str]:
        return lambda holding: cell(holding, holding.holders[0]) if holding.holders else ""

    for_trouble = max((len(_status(holding)) for holding in shown if holding.trouble), default=0)
    kind: Column[Holding] = Column("kind", lambda holding: holding.label, 10, style=LABEL)
    held = Column("held", of_first(lambda holding, each: held_for(model, holding, each)), 7, to_right=True, style=LABEL)
    ttl = Column("ttl", of_first(lambda _, each: duration(each.lease.ttl_ms / 1000)), 6, to_right=True, style=LABEL)
    if width < MEDIUM:
        kind = Column("kind", lambda holding: _ABBREVIATIONS.get(holding.label, holding.label), 5, rank=2, style=LABEL)
    return [
        Column("", mark, 2),
        kind,
        Column("path", lambda holding: holding.path or RULE, 10, share=5, is_name=True),
        Column("holder", _holder, 10, share=5, is_name=True),
        *([held] if width >= MEDIUM else []),
        Column("left", _left, 6, to_right=True),
        *([ttl] if width >= WIDE else []),
        Column("status", _status, max(min(for_trouble, width // 4), MIN_STATUS), share=1, rank=1, style=LABEL),
        *([Column("details", _remarks, 7, share=1, style=LABEL)] if width >= WIDE else []),
    ]


def _title(model: ClusterView, screen: Screen, rows: Sequence[Holding], width: int) -> Line:
    listed = len(rows_of(model.holdings, Screen(shows_all=screen.shows_all))) if screen.page.filter else len(rows)
    in_trouble = sum(bool(holding.trouble) for holding in rows)
    facts = [f"{count(in_trouble)} in trouble"] if in_trouble else []
    facts += [] if screen.sort is Sort.TROUBLE else [f"by {screen.sort}"]
    what = "LAST KNOWN" if model.are_holdings_old else "HELD"
    return list_title(what, model.why_incomplete, len(rows), listed, f" {DOT} ".join(facts), screen.page.filter, width)


def held_for(model: ClusterView, holding: Holding, holder: QueuedZnode) -> str:
    """Return how long `holder` has held. If the history does not know it, the age of its znode is an upper bound."""
    if (since := model.holds_since(holding, holder)) is not None:
        return duration(max(model.wall_ms - since, 0) / 1000)
    return f"≤{duration(model.age_of(holder))}" if holder.znode in model.details else ""


def _holder_names(holding: Holding) -> list[str]:
    names = [holder.name for holder in holding.holders]
    return list(dict.fromkeys(names)) if isinstance(holding.kind, Container) else names  # one worker holds many parts


def _holder(holding: Holding) -> str:
    names = _holder_names(holding)
    return "".join(names[:1]) + (f" +{len(names) - 1}" if len(names) > 1 else "")


def _left(holding: Holding) -> str:
    return "" if (lease := holding.first_to_expire) is None else duration(lease.remaining_ms / 1000)


def _status(holding: Holding) -> str:
    waiting = f"{count(len(holding.waiting))} waiting" if holding.waiting else ""
    return ", ".join(holding.trouble.values()) or holding.summary.text or waiting


def _remarks(holding: Holding) -> str:
    """Return what the status leaves out: the state behind the trouble, the next contenders, or the other holders."""
    if holding.trouble and holding.summary.text:
        return holding.summary.text
    is_queued = holding.waiting and not isinstance(holding.kind, Container)
    word, names = (
        ("next", [each.name for each in holding.waiting]) if is_queued else ("also", _holder_names(holding)[1:])
    )
    more = f" +{count(len(names) - MAX_NAMED)}" if len(names) > MAX_NAMED else ""
    return f"{word} {', '.join(names[:MAX_NAMED])}{more}" if names else ""
