"""Details of one holding: its holders, their fencing tokens and times, its queue, and its past holders."""

from typing import Final

from coord.admin import HoldingKind
from coord.cli.common.formatting import count, duration
from coord.cli.tui.frame import DOT, SELECTED, Line, shortened
from coord.cli.tui.holdings import LEASE_ID_PREFIX, WITH_QUEUE, Holding, QueuedZnode
from coord.cli.tui.layout import NARROW, Column, heading, row, ruled, visible, widths_of
from coord.cli.tui.listing import held_for
from coord.cli.tui.model import ClusterView
from coord.cli.tui.screen import Screen, opened, position_in, row_ids
from coord.cli.tui.styles import LABEL, TITLE, TROUBLE, remaining_bar
from coord.cli.tui.timeline import timeline
from coord_protocol.printable import printable

MOST_DATA: Final = 60  # characters of a znode's or lease's data that are shown
MIN_TITLE_PATH: Final = 12  # cells that the title keeps for the path, however narrow the screen is

_HOLDS: Final = {"election": "leads", "group": "is in", "service": "is in", "job": "runs"}


def details(model: ClusterView, screen: Screen, width: int, room: int) -> list[Line]:
    """Return at most `room` lines: the contenders around the selected one, and below them the past holders."""
    holding, id_ = opened(model.holdings, screen), screen.page.subject
    has_past = not id_.startswith(LEASE_ID_PREFIX)  # the history has only znodes
    if holding is None:
        what = shortened(id_, max(width - 12, 1), is_path=True) if has_past else f"session or lease {int(id_[1:]):#x}"
        lines = [ruled(what, TROUBLE, f" {DOT} not held", width)]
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

    def place(contender: QueuedZnode, _: int) -> str:
        position = order[contender.znode]
        return _HOLDS.get(holding.kind, "holds") if position < holder_count else f"{position - holder_count + 1}."

    def held(contender: QueuedZnode, _: int) -> str:
        return held_for(model, holding, contender) if order[contender.znode] < holder_count else ""

    znode_rank = 1 if holding.kind is HoldingKind.GROUP else 7  # the znode of a group member often names its address
    columns: list[Column[QueuedZnode]] = [
        Column("", lambda each, _: SELECTED if order[each.znode] == selected else "", 1),
        Column("", place, 5),
        Column("who", lambda each, _: each.name, 18 if width > NARROW else 12, share=2, most=48, is_path=True),
        Column("held", held, 7, rank=1, to_right=True),
        Column("", lambda each, cells: remaining_bar(each.lease, cells), 6, share=1, most=16, rank=5),
        Column("left", lambda each, _: duration(each.lease.remaining_ms / 1000), 7, to_right=True),
        Column("ttl", lambda each, _: duration(each.lease.ttl_ms / 1000), 7, rank=6, to_right=True),
        Column("queued", lambda each, _: _since(model, each), 7, rank=3, to_right=True),
        Column("token", lambda each, _: _token(model, each), 9, rank=2, to_right=True),
        Column("from", lambda each, _: each.lease.address, 13, rank=4),
        Column("by", lambda each, _: f"{each.lease.kind} {each.lease.lease_id:#x}", 14, rank=5),
        Column("znode", lambda each, _: each.basename, 14, share=3, rank=znode_rank, is_path=True),
    ]
    if for_part := max((len(contenders[position].part) for position in shown), default=0):
        columns.insert(2, Column("part", lambda each, _: each.part, min(max(for_part, 4), 20), is_path=True))
    placed = widths_of(columns, width)
    lines: list[Line] = [_title(holding, width), heading(placed)]
    lines += [row(placed, contenders[position], "bold" if position < holder_count else "") for position in shown]
    return (lines + _about(model, holding.path, contenders[selected if selected < len(contenders) else 0]))[:room]


def _title(holding: Holding, width: int) -> Line:
    holder_count = count(len(holding.holders))
    facts = [holding.summary] if holding.summary else []
    if holding.kind is HoldingKind.SEMAPHORE:
        facts.append(f"{holder_count} of {count(holding.permits)} held" if holding.permits else f"{holder_count} held")
    if holding.kind in (HoldingKind.GROUP, HoldingKind.SERVICE):
        facts.append(f"{holder_count} present")
    if holding.kind in WITH_QUEUE and not holding.summary:
        facts.append(f"{count(len(holding.waiting))} waiting")
    if holding.kind is HoldingKind.LOCK and len(holding.holders) > 1:
        facts.append("shared")
    text = "".join(f" {DOT} {fact}" for fact in facts)
    room = max(width - len(holding.kind) - len(text) - 3, MIN_TITLE_PATH)
    what = shortened(holding.path or holding.holders[0].name, room, is_path=True)
    return ruled(f"{holding.kind} {what}", TITLE, text, width)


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


def _since(model: ClusterView, contender: QueuedZnode) -> str:
    """Return the age of the contender's znode, which is the time that it has waited and held; "" if unknown."""
    detail = model.details.get(contender.znode)
    return "" if detail is None else duration(max(model.wall_ms - detail.created_ms, 0) / 1000)


def _token(model: ClusterView, contender: QueuedZnode) -> str:
    detail = model.details.get(contender.znode)
    return "" if detail is None else str(detail.token)
