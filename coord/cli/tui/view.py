"""The whole screen, as a pure function of the model, the user's choices and the size.

From top to bottom: the cluster in two lines, the members and subtrees if one of them is in trouble, the page, the keys.
The list of holdings shares its room with the newest events.

No information is shown by colour alone, and no styles differ only in red and green.
"""

import textwrap
from typing import Final, NamedTuple

from coord.cli.common.formatting import count, duration, milliseconds, rate
from coord.cli.tui.details import details
from coord.cli.tui.event_list import event_page, newest_events
from coord.cli.tui.frame import FAILS, LEADS_MARK, Frame, Line, joined, sparkline
from coord.cli.tui.layout import HEADINGS, MEDIUM, NARROW, clock, ruled
from coord.cli.tui.listing import listing
from coord.cli.tui.members import is_in_trouble, members
from coord.cli.tui.model import ClusterView
from coord.cli.tui.question import question
from coord.cli.tui.screen import CONFIRMATION, MAIN_VIEWS, Screen, View, rows_of
from coord.cli.tui.styles import LABEL, LEADS, TITLE, TROUBLE
from coord.cli.tui.subtrees import subtree_rows, subtrees
from coord.cli.tui.tree import directory, znode
from coord_protocol.printable import printable

FEWEST_ROWS: Final = 3  # rows that the list of holdings keeps; the other parts of the screen shrink first
MIN_FULL_HEIGHT: Final = 16  # lines; a screen with fewer lines shows the cluster in one line
MAX_TROUBLED_SUBTREES: Final = 3  # above the list of holdings
MAX_SPARK_CELLS: Final = 30
MAX_NOTICE_LINES: Final = 6
EVENTS_WITHOUT_HEIGHT: Final = 10


class ScreenSize(NamedTuple):
    width: int
    height: int | None
    """Number of lines; None for as many lines as the list of holdings needs."""


def view(model: ClusterView, screen: Screen, size: ScreenSize) -> Frame:
    """Return the frame that shows `model` with the user's choices."""
    width, height = size
    title = _title(model, screen, width)
    footer = [*_notice(screen, width), _footer(screen, width)] if height is not None else []
    if screen.question is not None and height is not None:
        return Frame([title, *question(model, screen.question.target, width, max(height - 2, 1)), footer[-1]], *size)
    if screen.shows_help:
        return Frame([*Frame([title, *_help()], width, height and height - 1).lines, *footer[-1:]], *size)
    top = [title]
    if height is None or height >= MIN_FULL_HEIGHT:
        top.append(_activity(model, width))
        if screen.page.view is View.HOLDERS:
            top += _cluster_trouble(model, width, height)
    if model.leader is None or screen.page.view in (View.HOLDERS, View.MEMBERS):
        top += _diagnosis(model, width)
    if height is None:
        return Frame([*top, *_holders(model, screen, width, None)], width)
    del top[max(height - len(footer) - HEADINGS - FEWEST_ROWS, 1) :]
    room = max(height - len(top) - len(footer), 0)
    page = _PAGES[screen.page.view](model, screen, width, room)
    return Frame([*top, *page, *[[]] * (room - len(page)), *footer], width, height)


def _holders(model: ClusterView, screen: Screen, width: int, room: int | None) -> list[Line]:
    """Return the list of holdings, and below it the newest events."""
    rows = rows_of(model.holdings, screen)
    events = newest_events(model, screen, width, _room_for_events(room, len(rows) + HEADINGS, len(model.events)))
    if room is None:
        return [*listing(model, screen, rows, width, None), *events]
    lines = listing(model, screen, rows, width, room - len(events))
    return [*lines, *[[]] * (room - len(events) - len(lines)), *events]


def _members(model: ClusterView, _: Screen, width: int, room: int) -> list[Line]:
    """Return the page of the members, with the subtrees that have a policy."""
    facts = f" of cluster {model.cluster_id}, version {model.version}" if model.cluster_id else ""
    lines = [ruled("MEMBERS", TITLE, facts, width), *members(model, width, None)]
    lines += [[(f"   {address} is not a member's address", LABEL)] for address in model.former_addresses]
    return [*lines, [], *subtrees(*subtree_rows(model.statuses, model.chroot), width)][:room]


_PAGES: Final = {
    View.HOLDERS: _holders,
    View.EVENTS: event_page,
    View.TREE: directory,
    View.MEMBERS: _members,
    View.DETAILS: details,
    View.VALUE: znode,
}


def _room_for_events(room: int | None, wanted: int, events: int) -> int:
    """Return the number of events to show.

    Events get a sixth of the `room`. They get more if the list, which needs `wanted` lines, leaves more free.
    """
    if room is None:
        return min(events, EVENTS_WITHOUT_HEIGHT)
    if room <= FEWEST_ROWS + HEADINGS + 3:
        return 0
    return min(max(room // 6, room - 2 - wanted, 2), events)


# Cluster.


def _title(model: ClusterView, screen: Screen, width: int) -> Line:
    second = model.wall_ms - model.wall_ms % 1000
    now = clock(second, second, screen.zone).replace(".000", "") if model.wall_ms and width > NARROW else ""
    right: Line = [(" PAUSED " if screen.is_paused else "", "reverse"), (f" {now}".rstrip(), "")]
    root: Line = [("  root ", LABEL), (model.chroot, "")] if model.chroot else []
    is_short = width < NARROW
    left: Line = [(" coord top ", TITLE), ("  ", ""), *_leadership(model, is_short=is_short), *root]
    return joined(left, right, width)


def _activity(model: ClusterView, width: int) -> Line:
    """Return the line with the cluster's totals, its rate of requests, and its latency."""
    totals = {"sessions": model.sessions, "leases": model.leases, "znodes": model.znodes}
    if width >= MEDIUM:
        totals |= {"ephemerals": model.ephemerals, "watches": model.watches}
    line = [piece for label, number in totals.items() for piece in ((f" {label} ", LABEL), (f"{count(number)} ", ""))]
    latency = next((value for value in reversed(model.latency_ms) if value is not None), None)
    requests: Line = [(" requests/s ", LABEL), (f"{rate(model.requests[-1] if model.requests else None):<6}", "")]
    writes: Line = [(" write ", LABEL), (f"{milliseconds(latency):<8}", "")]
    cells = min(max(width - sum(len(text) for text, _ in [*line, *requests, *writes]) - 2, 0) // 2, MAX_SPARK_CELLS)
    for metric, series in [(requests, model.requests), (writes, model.latency_ms)][: 2 if width > NARROW else 1]:
        line += [*metric, (f"{sparkline(series, cells).lstrip():<{cells}} ", LABEL)]
    return line


def _cluster_trouble(model: ClusterView, width: int, height: int | None) -> list[Line]:
    """Return the members if one is in trouble, and the subtrees that are in trouble; nothing for a healthy cluster."""
    lines = members(model, width, height) if model.diagnosis or any(map(is_in_trouble, model.members)) else []
    rows = [row for row in subtree_rows(model.statuses, model.chroot)[0] if row.has_trouble]
    return [*lines, *subtrees(rows[:MAX_TROUBLED_SUBTREES], len(rows[MAX_TROUBLED_SUBTREES:]), width)]


def _leadership(model: ClusterView, *, is_short: bool) -> Line:
    if not model.members:
        return [("asking for the cluster", LABEL)]
    if not model.answering:
        silent = duration(model.silent_seconds)
        text = f"no answer {silent}" if is_short else f"no server answers for {silent}; retrying"
        return [(f"{FAILS} {text}", TROUBLE)]
    total = len(model.members)
    here = f"  {model.answering}/{total}" if is_short else f"  {model.answering} of {total} answer"
    here_style = TROUBLE if model.answering < total else ""
    if model.leader is None and model.diagnosis is not None:
        return [(f"{FAILS} {model.diagnosis.summary.partition(':')[0]}", TROUBLE), (here, here_style)]
    if is_short:
        return [(f"{LEADS_MARK} {model.leader} leads", LEADS), (here, here_style)]
    return [(f"{LEADS_MARK} member {model.leader} leads", LEADS), (f" term {model.term}", ""), (here, here_style)]


def _diagnosis(model: ClusterView, width: int) -> list[Line]:
    """Return the diagnosis and its remedies. In an outage, the details follow, which a low screen cuts off."""
    if (found := model.diagnosis) is None:
        return []
    texts = [(text, TROUBLE) for text in (found.summary, *(f"next: {remedy}" for remedy in found.remedies))]
    return [
        [(line, style)]
        for text, style in [*texts, *((detail, "") for detail in found.details if found.leader is None)]
        for line in textwrap.wrap(printable(text), max(width, 4), initial_indent=" ", subsequent_indent="   ")
    ]


# Keys.

# The most important keys come first: a narrow screen leaves out the last ones.
_KEYS: Final = {
    View.HOLDERS: ("q quit", "? help", "enter open", "/ filter", "x end", "s sort", "p pause"),
    View.EVENTS: ("q quit", "? help", "enter open", "/ filter", "a all", "esc back", "p pause"),
    View.TREE: ("q quit", "? help", "enter open", "v value", "esc up", "/ filter", "t timeline"),
    View.MEMBERS: ("q quit", "? help", "esc back", "p pause"),
    View.DETAILS: ("q quit", "? help", "esc back", "↑↓ select", "x end", "n next loss", "p pause"),
    View.VALUE: ("q quit", "? help", "esc back", "↑↓ scroll"),
}
_HELP_KEYS: Final = ("q quit", "esc goes back")


def _notice(screen: Screen, width: int) -> list[Line]:
    return [[(f" {line}", TROUBLE)] for line in textwrap.wrap(screen.notice, max(width - 1, 1))[:MAX_NOTICE_LINES]]


def _footer(screen: Screen, width: int) -> Line:
    if screen.question is not None:
        return [(f" type {CONFIRMATION} and enter, or esc: {screen.question.answer}", "bold"), ("_", "blink")]
    if screen.is_typing:
        return [
            (f" filter: {printable(screen.page.filter)}", "bold"),
            ("_", "blink"),
            ("  enter keeps it, esc drops it", LABEL),
        ]
    if screen.command is not None:
        return [
            (f" :{screen.command}", "bold"),
            ("_", "blink"),
            ("  holders, events, tree [/PATH], members, quit", LABEL),
        ]
    main = next(page.view for page in (screen.page, *reversed(screen.previous)) if page.view in MAIN_VIEWS.values())
    tabs = [(f" {key} {each} ", "reverse" if each is main else "") for key, each in MAIN_VIEWS.items()]
    line = tabs if width > NARROW else []
    room = width + 1 - sum(len(text) for text, _ in line)  # the last blank need not fit
    for entry in _HELP_KEYS if screen.shows_help else _KEYS[screen.page.view]:
        key, what = entry.split(" ", 1)
        room -= len(entry) + 2
        if room >= 0:
            line += [(" ", ""), (key, "bold"), (f" {what} ", LABEL)]
    return line


def _help() -> list[Line]:
    """Return the help. Its list of keys fits a screen of 40 × 10."""
    keys = (
        ("1 2 3 4 :", "choose a page"),
        ("↑↓ j k", "move; also page keys, home"),
        ("enter esc", "open the row; go back"),
        ("/", "filter the list"),
        ("x", "revoke session or lease"),
        ("s a", "sort; list all rows"),
        ("v t n", "value; timeline; next loss"),
        ("p", "pause the screen"),
    )
    terms = (
        ("lock", "also kazoo's Election, Curator's LeaderSelector"),
        ("+2", "two more holders; the details list them"),
        ("held", "time since it became the holder; ≤ at most"),
        ("GAP ?", "the earlier past is unknown, or left out"),
        ("left", "time until the first holder expires if silent"),
        ("!", "trouble: a third of the ttl left, dead letters,"),
        ("", "a full quota, or a wait or job longer than --slow"),
        ("lag", "entries committed, but not applied there yet"),
        ("rtt", "from the leader to the member and back"),
        ("requests", "include the few that this screen makes"),
    )
    lines: list[Line] = [[(f"  {key:<10}", "bold"), (text, "")] for key, text in keys]
    return [*lines, [], *([(f"  {term:<10}", LABEL), (text, "")] for term, text in terms)]
