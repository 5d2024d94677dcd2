"""Details of one holding: its holders, their fencing tokens and times, its queue or its items, and its past holders."""

from collections.abc import Callable
from typing import Final

from rich.cells import cell_len

from coord.admin import HoldingKind
from coord.admin.queues import ListedItem, QueueListing
from coord.admin.recognition import Container
from coord.cli.common.formatting import count, duration
from coord.cli.common.queue_items import ITEM_HEADINGS, counts_line, item_cells
from coord.cli.common.shortening import shortened
from coord.cli.tui.frame import DOT, IN_TROUBLE, SELECTED, Line
from coord.cli.tui.holdings import LEASE_ID_PREFIX, WITH_QUEUE, Holding, QueuedZnode
from coord.cli.tui.layout import Column, ruled, table, visible
from coord.cli.tui.listing import held_for
from coord.cli.tui.model import ClusterView
from coord.cli.tui.screen import Screen, opened, position_in, row_ids
from coord.cli.tui.styles import LABEL, TITLE, TROUBLE, URGENT
from coord.cli.tui.timeline import timeline
from coord.cli.tui.trouble import runs_low
from coord_protocol.printable import printable

MOST_DATA: Final = 60  # characters of a znode's or lease's data that are shown

_HOLDS: Final = {"election": "leads", "group": "is in", "service": "is in", "job": "runs"}


def details(model: ClusterView, screen: Screen, width: int, room: int) -> list[Line]:
    """Return at most `room` lines: the contenders around the selected one, and below them the past holders."""
    holding, id_ = opened(model.holdings, screen), screen.page.subject
    has_past = not id_.startswith(LEASE_ID_PREFIX)  # the history has only znodes
    if holding is None:
        what = shortened(id_, max(width - 12, 1), is_name=True) if has_past else f"session or lease {int(id_[1:]):#x}"
        lines = [ruled(what, TROUBLE, f" {DOT} not held", width)]
    elif model.timeline.path == id_ and model.timeline.queue:
        for_holders = max(room // 4, min(room, 3))  # fixed, so that the items stay in place while holders come and go
        lines = [*_present(model, screen, holding, width, for_holders), *[[]] * for_holders][:for_holders]
        for_losses = room // 4 if model.past_holders(id_) else 0
        lines += _items(model.timeline.queue, screen, width, room - len(lines) - for_losses)
        has_past = bool(for_losses)
    else:
        lines = _present(model, screen, holding, width, max(room * 2 // 5, min(room, 5)) if has_past else room)
    return [*lines, *(timeline(model, screen, width, max(room - len(lines), 0)) if has_past else ())][:room]


def _present(model: ClusterView, screen: Screen, holding: Holding, width: int, room: int) -> list[Line]:
    contenders = holding.contenders
    if not contenders:
        return [_title(holding, width)][:room]
    holder_count = len(holding.holders)
    selected = position_in(row_ids(model, screen), screen.page)  # may be a past holder
    shown = visible(len(contenders), selected, room)
    order = {contenders[position].znode: position for position in shown}

    def place(contender: QueuedZnode) -> str:
        position = order[contender.znode]
        return _HOLDS.get(holding.kind, "holds") if position < holder_count else f"{position - holder_count + 1}."

    def held(contender: QueuedZnode) -> str:
        return held_for(model, holding, contender) if order[contender.znode] < holder_count else ""

    def mark(contender: QueuedZnode) -> str:
        return (SELECTED if order[contender.znode] == selected else " ") + (IN_TROUBLE if runs_low(contender) else "")

    def style(contender: QueuedZnode) -> str:
        return URGENT if runs_low(contender) else "bold" if order[contender.znode] < holder_count else ""

    for_name = min(max(cell_len(each.name) for each in contenders), width * 2 // 5)
    znode_rank = 1 if holding.kind is HoldingKind.GROUP else 7  # the znode of a group member often names its address
    columns: list[Column[QueuedZnode]] = [
        Column("", mark, 2),
        Column("", place, 5),
        Column("who", lambda each: each.name, max(for_name, 3), share=2, is_name=True),
        Column("held", held, 7, rank=1, to_right=True),
        Column("left", lambda each: duration(each.lease.remaining_ms / 1000), 7, to_right=True),
        Column("ttl", lambda each: duration(each.lease.ttl_ms / 1000), 7, rank=6, to_right=True),
        Column("queued", lambda each: duration(age) if (age := model.age_of(each)) else "", 7, rank=3, to_right=True),
        Column("token", lambda each: _token(model, each), 9, rank=2, to_right=True),
        Column("from", lambda each: each.lease.address, 13, rank=4),
        Column("by", lambda each: f"{each.lease.kind} {each.lease.lease_id:#x}", 14, rank=5),
        Column("znode", lambda each: each.basename, 14, share=3, rank=znode_rank, is_name=True),
    ]
    if for_part := max((len(contenders[position].part) for position in shown), default=0):
        columns.insert(2, Column("part", lambda each: each.part, min(max(for_part, 4), 20), is_name=True))
    lines = [_title(holding, width), *table(columns, [contenders[position] for position in shown], width, style)]
    return (lines + _about(model, holding.path, contenders[selected if selected < len(contenders) else 0]))[:room]


def _items(queue: QueueListing, screen: Screen, width: int, room: int) -> list[Line]:
    """Return the items around the selected one, with the cells of `coord queue list`."""

    def cell(heading: str) -> Callable[[ListedItem], str]:
        return lambda item: item_cells(item)[ITEM_HEADINGS.index(heading)]

    names = [item.info.name for item in queue.items]
    about: list[Line] = [  # the columns cut the texts
        [(f"   {heading} ", LABEL), (cell(heading)(item), "")]
        for item in queue.items
        if item.info.name == screen.page.selected
        for heading in ("error", "data")
    ]
    shown = [queue.items[place] for place in visible(len(names), position_in(names, screen.page), room - len(about))]
    columns: list[Column[ListedItem]] = [
        Column("", lambda item: SELECTED if item.info.name == screen.page.selected else "", 1),
        Column("name", cell("name"), 19),
        Column("state", cell("state"), 15, share=2),
        Column("age", cell("age"), 6, rank=1, to_right=True),
        Column("attempt", cell("attempt"), 7, rank=3, to_right=True),
        Column("holder", cell("holder"), 16, share=1, rank=4, is_name=True),
        Column("error", cell("error"), width // 4, share=3),
        Column("data", cell("data"), 9, share=2, rank=2),
    ]
    is_cut = len(names) < sum(queue.counts.values())
    title = ruled("ITEMS", TITLE, f" {counts_line(queue)}" + f" {DOT} `coord queue list` has more" * is_cut, width)
    return [title, *table(columns, shown, width, lambda item: TROUBLE if item.state == "dead" else ""), *about]


def _title(holding: Holding, width: int) -> Line:
    holder_count = count(len(holding.holders))
    facts = [*holding.trouble.values()]
    if holding.summary.text and holding.kind is not Container.QUEUE:  # the list of items has the numbers
        facts.append(holding.summary.text)
    if holding.kind is HoldingKind.SEMAPHORE:
        facts.append(f"{holder_count} of {count(holding.permits)} held" if holding.permits else f"{holder_count} held")
    if holding.kind in (HoldingKind.GROUP, HoldingKind.SERVICE):
        facts.append(f"{holder_count} present")
    if holding.kind in WITH_QUEUE and not (holding.summary.text or holding.trouble):
        facts.append(f"{count(len(holding.waiting))} waiting")
    if holding.kind is HoldingKind.LOCK and len(holding.holders) > 1:
        facts.append("shared")
    text = "".join(f" {DOT} {fact}" for fact in facts)
    # The path takes precedence over the facts, because the user may want to copy it.
    what = shortened(holding.path or holding.holders[0].name, width - len(holding.kind) - 1, is_name=True)
    return ruled(f"{holding.kind} {what}", TROUBLE if holding.trouble else TITLE, text, width)


def _about(model: ClusterView, path: str, contender: QueuedZnode) -> list[Line]:
    """Return lines with the contender's session, its other holdings, and the data of its znode and lease."""
    lease = contender.lease
    lines: list[Line] = []
    if lease.name and lease.name != contender.name:
        lines.append([(f"  its {lease.kind} is ", LABEL), (lease.name, "")])
    its = (each for each in model.holdings if any(one.lease.lease_id == lease.lease_id for one in each.holders))
    if others := sorted(each.path for each in its if each.path != path):
        lines.append([("  it also holds ", LABEL), (", ".join(others[:8]), "")])
    detail = model.details.get(contender.znode)
    if detail is not None and detail.data_bytes and not contender.identifier:
        lines.append([("  its data is ", LABEL), (_shown(detail.data) or f"{count(detail.data_bytes)} bytes long", "")])
    if lease.meta:
        lines.append([("  lease metadata ", LABEL), (_shown(lease.meta), "")])
    return lines


def _shown(data: bytes) -> str:
    return printable(data[: 4 * MOST_DATA].decode(errors="replace"))[:MOST_DATA]


def _token(model: ClusterView, contender: QueuedZnode) -> str:
    detail = model.details.get(contender.znode)
    return "" if detail is None else str(detail.token)
