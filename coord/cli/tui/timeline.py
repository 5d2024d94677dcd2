"""The past holders of a lock: a timeline with a lane for each holder, above a list of the tenures.

The timeline shows the period of the listed tenures. So it moves into the past when the user scrolls the list, and a
lock that changes hands each second is as readable as a nightly job.
"""

from collections.abc import Sequence
from datetime import datetime, tzinfo
from itertools import groupby
from typing import Final

from rich.cells import cell_len

from coord.admin import Tenure
from coord.admin.history.holders import is_loss, role_in
from coord.cli.common.formatting import count, duration
from coord.cli.common.znode_documents import ms_of
from coord.cli.tui.events import why_ended
from coord.cli.tui.frame import DOT, FAILS, SELECTED, Line, fitted, joined, shortened_apart
from coord.cli.tui.holdings import name_of
from coord.cli.tui.layout import Column, clock, ruled, table, visible
from coord.cli.tui.model import HIDDEN, ClusterView, Timeline
from coord.cli.tui.screen import Screen, tenure_id
from coord.cli.tui.styles import LABEL, TITLE, TROUBLE

HELD: Final = "▆"
UNKNOWN: Final = "?"
MIN_ROOM_FOR_LANES: Final = 6  # lines

_STYLES: Final = {HELD: "cyan", FAILS: TROUBLE, UNKNOWN: TROUBLE, DOT: LABEL}


def timeline(model: ClusterView, screen: Screen, width: int, room: int) -> list[Line]:
    """Return at most `room` lines with the tenures around the selected one, the newest first."""
    past = model.timeline
    if past.path != screen.page.subject or past.zxid is None:
        return [ruled("HISTORY", TITLE, f" {model.page_problem or 'reading'}", width)][:room]
    tenures = model.past_holders(past.path)
    problem = model.page_problem or (HIDDEN if past.is_filtered else "")
    facts = f" {count(len(tenures))} {DOT} the newest first" + (f" {DOT} {problem}" if problem else "")
    selected = next((place for place, each in enumerate(tenures) if tenure_id(each) == screen.page.selected), None)
    notes = []
    if lost := [(each.until, each) for each in tenures if each.until and is_loss(each)]:
        at = clock(ms_of(lost[0][0]), model.wall_ms, screen.zone)
        notes.append(f"{FAILS} {count(len(lost))} lost (n selects the next): {_name(lost[0][1])} at {at}")
    if past.gap is not None:
        notes.append(f"GAP before {clock(past.gap[0], model.wall_ms, screen.zone)}: {past.gap[1]}")
    footer: list[Line] = [[(f"   {note}", TROUBLE)] for note in notes]
    names = len({_name(tenure) for tenure in tenures})
    for_lanes = min(names, (room - 3) // 3) + 1 if tenures and room >= MIN_ROOM_FOR_LANES else 0
    shown = [tenures[place] for place in visible(len(tenures), selected or 0, room - for_lanes - len(footer))]
    lanes = _lanes(past, shown, model.wall_ms, screen.zone, width, for_lanes - 1) if for_lanes and shown else []
    rows = table(_columns(shown, model.wall_ms, screen), shown, width, lambda each: TROUBLE if is_loss(each) else "")
    rows = rows if tenures else [[("   no holders to list", LABEL)]]
    return [ruled("HISTORY", TITLE, facts, width), *lanes, *rows, *footer][:room]


def _columns(shown: Sequence[Tenure], now_ms: int, screen: Screen) -> list[Column[Tenure]]:
    def time(moment: datetime | None, otherwise: str) -> str:
        return otherwise if moment is None else clock(ms_of(moment), now_ms, screen.zone)

    def held(tenure: Tenure) -> str:
        since, until = _period(tenure, now_ms)
        return UNKNOWN if since is None else duration((until - since) / 1000)

    for_times = max((len(time(moment, "")) for each in shown for moment in (each.since, each.until)), default=0)
    return [
        Column("", lambda each: SELECTED if tenure_id(each) == screen.page.selected else "", 1),
        Column("holder", _with_part, 18, share=3, is_name=True),
        Column("token", lambda each: str(each.token), 8, rank=3, to_right=True),
        Column("from", lambda each: time(each.since, UNKNOWN), max(for_times, 8), rank=1),
        Column("until", lambda each: time(each.until, "now"), max(for_times, 8), rank=4),
        Column("held", held, 7, rank=2, to_right=True),
        Column("end", why_ended, 15, share=1),
    ]


def _lanes(
    past: Timeline, shown: Sequence[Tenure], now_ms: int, zone: tzinfo | None, width: int, room: int
) -> list[Line]:
    """Return at most `room` lanes, and the axis. If there are more holders, the last lane has all remaining ones."""
    periods = [_period(tenure, now_ms) for tenure in shown]
    last = max(until for _, until in periods)
    known = min(until if since is None else since for since, until in periods)
    # A tenure that began before the history gets room at the left.
    first = known - max((last - known) // 10, 1000) if any(since is None for since, _ in periods) else known
    names = list(dict.fromkeys(map(_name, shown)))
    own = sorted(names if len(names) <= room else names[: room - 1])
    labels = own if len(names) <= room else [*own, f"{len(names) - len(own)} others"]
    for_label = min(max(map(cell_len, labels)), width // 4)
    short = shortened_apart(labels, for_label)
    cells = max(width - for_label - 6, 1)

    def cell_at(ms: int) -> int:
        return min(max((ms - first) * cells // max(last - first, 1), 0), cells - 1)

    unknown = cell_at(past.gap[0]) if past.gap is not None else 0
    lanes = [[UNKNOWN] * unknown + [DOT] * (cells - unknown) for _ in labels]
    for tenure, (since, until) in sorted(zip(shown, periods, strict=True), key=lambda pair: is_loss(pair[0])):
        lane, begin = lanes[own.index(name) if (name := _name(tenure)) in own else -1], cell_at(since or first)
        end = max(cells if until == last else cell_at(until), begin + 1)
        lane[begin:end] = [HELD] * (end - begin)
        if since is None:
            lane[0] = UNKNOWN
        if is_loss(tenure):
            lane[end - 1] = FAILS
    lines: list[Line] = [
        [
            (f"   {fitted(short[label], for_label)}  ", ""),
            *(("".join(run), _STYLES[mark]) for mark, run in groupby(lane)),
        ]
        for label, lane in zip(labels, lanes, strict=True)
    ]
    left = f"{' ' * (for_label + 5)}{clock(first, now_ms, zone)} + {duration((last - first) / 1000)}"
    right = "now" if any(tenure.until is None for tenure in shown) else clock(last, now_ms, zone)
    return [*lines, joined([(left, LABEL)], [(f"{right} ", LABEL)], width)]


def _period(tenure: Tenure, now_ms: int) -> tuple[int | None, int]:
    """Return the beginning of a tenure if it is known, and its end or the present."""
    since = None if tenure.since is None else ms_of(tenure.since)
    return since, max(now_ms, since or 0) if tenure.until is None else ms_of(tenure.until)


def _with_part(tenure: Tenure) -> str:
    return f"{_name(tenure)} {role_in(tenure).part}".rstrip()


def _name(tenure: Tenure) -> str:
    return name_of(tenure.name, tenure.owner)
