"""The whole screen, as a pure function of the model, the user's choices and the size.

From top to bottom: cluster, members, subtrees with a policy, list of holdings (or the details of one holding),
events, keys. No information is shown by colour alone, and no styles differ only in red and green.
"""

import textwrap
from collections.abc import Sequence
from datetime import tzinfo
from typing import Final, NamedTuple

from rich.cells import cell_len

from coord.cli.common.formatting import count, duration, milliseconds, rate
from coord.cli.tui.details import details
from coord.cli.tui.events import LOCK
from coord.cli.tui.frame import FAILS, LEADS_MARK, Frame, Line, joined, shortened, sparkline
from coord.cli.tui.layout import HEADINGS, NARROW, ruled
from coord.cli.tui.listing import listing
from coord.cli.tui.members import members
from coord.cli.tui.model import ClusterEvent, ClusterView, Series
from coord.cli.tui.question import question
from coord.cli.tui.screen import CONFIRMATION, Screen, rows_of
from coord.cli.tui.styles import LABEL, LEADS, TITLE, TROUBLE
from coord.cli.tui.subtrees import subtrees
from coord_protocol.printable import printable, printable_time
from coord_protocol.status import EventKind

FEWEST_ROWS: Final = 3  # rows that the list of holdings keeps; the other parts of the screen shrink first
MIN_FULL_HEIGHT: Final = 16  # lines; a screen with fewer lines shows the cluster in one line
MAX_NOTICE_LINES: Final = 6
MOST_EVENTS: Final = 12
EVENTS_WITHOUT_HEIGHT: Final = 10
TROUBLES: Final = (EventKind.QUORUM_LOST, EventKind.MEMBER_LOST, EventKind.SESSION_EXPIRED, EventKind.LEASE_EXPIRED)


class ScreenSize(NamedTuple):
    width: int
    height: int | None
    """Number of lines; None for as many lines as are needed to show everything."""


def view(model: ClusterView, screen: Screen, size: ScreenSize) -> Frame:
    """Return the frame that shows `model` with the user's choices."""
    width, height = size
    title = _title(model, screen, width)
    footer = [*_notice(screen, width), _footer(screen, width)] if height is not None else []
    if screen.question is not None and height is not None:
        return Frame([title, *question(model, screen.question.target, width, max(height - 2, 1)), footer[-1]], *size)
    if screen.shows_help:
        return Frame([*[title, *_help()][: None if height is None else height - 1], *footer[-1:]], *size)
    top = [title]
    if height is None or height >= MIN_FULL_HEIGHT:
        statuses = [member.status for member in model.members if member.status is not None]
        top += [*_totals(model, width), *members(model, width, height), *_outage(model, width)]
        top += [*subtrees(statuses, width, height)]
    else:
        top += _outage(model, width)
    if height is not None:
        del top[max(height - len(footer) - HEADINGS - FEWEST_ROWS, 1) :]
    rows = rows_of(model.holdings, screen)
    wanted = len(details(model, screen, width, height)) if screen.opened_id else len(rows) + HEADINGS
    room = None if height is None else height - len(top) - len(footer)
    for_events = _room_for_events(room, wanted, len(model.events))
    if room is not None:
        room = max(room - for_events - (1 if for_events else 0), 0)
    middle = details(model, screen, width, room) if screen.opened_id else listing(model, screen, rows, width, room)
    if room is not None:
        middle += [[]] * (room - len(middle))
    return Frame([*top, *middle, *_events(model, screen.zone, for_events, width), *footer], width, height)


def _room_for_events(room: int | None, wanted: int, events: int) -> int:
    """Return the number of events to show.

    Events get a quarter of the `room`. They get more if the list or the details, which need `wanted` lines, leave more
    free.
    """
    if room is None:
        return min(events, EVENTS_WITHOUT_HEIGHT)
    if room <= FEWEST_ROWS + HEADINGS + 3:
        return 0
    return min(max((room - 3) // 4, room - 2 - wanted, 2), MOST_EVENTS, events)


# Cluster.


def _title(model: ClusterView, screen: Screen, width: int) -> Line:
    clock = _time_of_day(model.wall_ms, screen.zone) if model.wall_ms else ""
    right: Line = [(" PAUSED ", "reverse"), (f" {clock}", "")] if screen.is_paused else [(clock, "")]
    cluster = f" {model.cluster_id}" if model.cluster_id and width >= 100 else ""
    is_short = width < NARROW
    left: Line = [(" coord top ", TITLE), (cluster, ""), ("  ", ""), *_leadership(model, is_short=is_short)]
    return joined(left, right[:1] if is_short else right, width)


def _totals(model: ClusterView, width: int) -> list[Line]:
    counts: list[tuple[str, str]] = []
    for label, number in (
        ("sessions", model.sessions),
        ("leases", model.leases),
        ("ephemerals", model.ephemerals),
        ("znodes", model.znodes),
        ("watches", model.watches),
    ):
        counts += [(" " if not counts else "  ", ""), (f"{label} ", LABEL), (count(number), "")]
    version: Line = [(f"version {model.version}", LABEL)] if model.version and width >= 80 else []
    left_half = width // 2
    request_rate = _metric(
        "requests/s", rate(model.requests[-1] if model.requests else None), model.requests, left_half
    )
    newest = next((value for value in reversed(model.latency_ms) if value is not None), None)
    writes = _metric("write", milliseconds(newest), model.latency_ms, width - left_half)
    return [joined(counts, version, width), [*request_rate, *writes]]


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
    if model.outage is not None:
        return [(f"{FAILS} {model.outage.summary.partition(':')[0]}", TROUBLE), (here, here_style)]
    if is_short:
        return [(f"{LEADS_MARK} {model.leader} leads", LEADS), (here, here_style)]
    return [(f"{LEADS_MARK} member {model.leader} leads", LEADS), (f" term {model.term}", ""), (here, here_style)]


def _outage(model: ClusterView, width: int) -> list[Line]:
    """Return the diagnosis of an outage. The remedies precede the details, which a low screen cuts off."""
    if (outage := model.outage) is None:
        return []
    texts = [(text, TROUBLE) for text in (outage.summary, *(f"next: {remedy}" for remedy in outage.remedies))]
    return [
        [(line, style)]
        for text, style in [*texts, *((detail, "") for detail in outage.details)]
        for line in textwrap.wrap(printable(text), max(width, 4), initial_indent=" ", subsequent_indent="   ")
    ]


def _metric(label: str, value: str, series: Series, width: int) -> Line:
    """Return a label, a number and its sparkline, in exactly `width` cells."""
    text = f" {label} "
    line = sparkline(series, max(width - len(text) - 10, 0))
    return [(text, LABEL), (f"{value:<8}", ""), (line, "cyan"), (" " * (width - len(text) - 8 - len(line)), "")]


# Events.


def _events(model: ClusterView, zone: tzinfo, room: int, width: int) -> list[Line]:
    if not room:
        return []
    shown = _newest(model.events, room)
    return [ruled("EVENTS", TITLE, "", width), *(_event(event, zone, width) for event in shown)]


def _newest(events: Sequence[ClusterEvent], room: int) -> Sequence[ClusterEvent]:
    """Return the newest `room` events.

    Lock events are frequent, so they get at most half of the room if there are enough other events.
    """
    of_locks = [event for event in events if event.what == LOCK]
    others = [event for event in events if event.what != LOCK]
    room_for_others = min(len(others), max(room - len(of_locks), (room + 1) // 2))
    return sorted([*others[len(others) - room_for_others :], *of_locks[len(of_locks) - (room - room_for_others) :]])


def _event(event: ClusterEvent, zone: tzinfo, width: int) -> Line:
    style = TROUBLE if event.what in TROUBLES else ""
    time = f" {_time_of_day(event.at_ms, zone)}  "
    text = shortened(event.text, width - len(time))
    why = shortened(f": {event.why}", width - len(time) - cell_len(text)) if event.why else ""
    return [(time, LABEL), (text, style), (why, "")]


def _time_of_day(wall_ms: int, zone: tzinfo) -> str:
    return printable_time(wall_ms, zone).strftime("%H:%M:%S")


# Keys.

# The most important keys come first: a narrow screen leaves out the last ones.
_LIST_KEYS: Final = ("q quit", "? help", "enter details", "x end", "/ filter", "s sort", "p pause")
_DETAILS_KEYS: Final = ("q quit", "esc back", "↑↓ select", "x end", "p pause")
_HELP_KEYS: Final = ("q quit", "esc goes back")


def _notice(screen: Screen, width: int) -> list[Line]:
    return [[(f" {line}", TROUBLE)] for line in textwrap.wrap(screen.notice, max(width - 1, 1))[:MAX_NOTICE_LINES]]


def _footer(screen: Screen, width: int) -> Line:
    if screen.question is not None:
        return [(f" type {CONFIRMATION} and enter, or esc: {screen.question.answer}", "bold"), ("_", "blink")]
    if screen.is_typing:
        return [
            (f" filter: {printable(screen.filter)}", "bold"),
            ("_", "blink"),
            ("  enter keeps it, esc drops it", LABEL),
        ]
    line: list[tuple[str, str]] = []
    room = width + 1  # the last blank need not fit
    for entry in _HELP_KEYS if screen.shows_help else _DETAILS_KEYS if screen.opened_id else _LIST_KEYS:
        key, what = entry.split(" ", 1)
        room -= len(entry) + 2
        if room >= 0:
            line += [(" ", ""), (key, "bold"), (f" {what} ", LABEL)]
    return line


def _help() -> list[Line]:
    """Return the help. Its list of keys fits a screen of 40 × 10."""
    keys = (
        ("↑↓ j k", "move; also page keys, home"),
        ("enter", "show details; esc returns"),
        ("x", "close session, revoke lease"),
        ("/", "filter by path or holder"),
        ("s", "change the sort order"),
        ("a", "also list idle sessions"),
        ("p", "pause the screen"),
    )
    terms = (
        ("lock", "also kazoo's Election, Curator's LeaderSelector"),
        ("group", "directory with a znode for each of its members"),
        ("+2", "two more holders; the details list them"),
        ("left", "time until the first holder expires if silent"),
        ("!", "less than a fifth of the ttl is left"),
        ("lag", "entries committed, but not applied there yet"),
        ("rtt", "from the leader to the member and back"),
        ("requests", "include the few that this screen makes"),
    )
    lines: list[Line] = [[(f"  {key:<10}", "bold"), (text, "")] for key, text in keys]
    return [*lines, [], *([(f"  {term:<10}", LABEL), (text, "")] for term, text in terms), []]
