"""The events as lines: the newest few below the list of holdings, and all of them on a page of their own."""

from collections.abc import Sequence
from typing import Final

from rich.cells import cell_len

from coord.cli.common.shortening import shortened
from coord.cli.tui.frame import SELECTED, Line
from coord.cli.tui.layout import clock, list_title, ruled, visible
from coord.cli.tui.model import HIDDEN, ClusterEvent, ClusterView, Topic
from coord.cli.tui.screen import Screen, events_of, position_in
from coord.cli.tui.styles import LABEL, TITLE, TROUBLE
from coord_protocol.printable import printable

RECENT_MS: Final = 300_000  # below the list of holdings, an older loss has no colour
MIN_WORD: Final = 16  # cells; enough for the beginning and the end of a pod's name


def event_page(model: ClusterView, screen: Screen, width: int, room: int) -> list[Line]:
    """Return at most `room` lines with the events around the selected one, the newest first."""
    page = screen.page
    events = events_of(model, screen)
    position = position_in([event.id for event in events], page)
    shown = [events[place] for place in visible(len(events), position, room + 1)]  # there is no line of headings
    order = "the newest first" + ("" if page.filter or screen.shows_all else "; a lists all hand-overs")
    title = list_title("EVENTS", model.why_events_missing, len(events), len(model.events), order, page.filter, width)
    return [title, *_lines(shown, events[position] if events else None, model, screen, width)][:room]


def newest_events(model: ClusterView, screen: Screen, width: int, room: int) -> list[Line]:
    """Return a title and the newest `room` events, the newest first.

    The filter of the list applies to the events about holders. Hand-overs are frequent, so they get only the room
    that the other events leave.
    """
    if not room:
        return []
    events = [event for event in model.events[::-1] if event.topic is Topic.MEMBER or screen.page.filter in event.text]
    trouble = [event for event in events if event.topic in (Topic.MEMBER, Topic.LOSS)]
    gaps = [event for event in model.events if event.topic is Topic.GAP]
    routine = [event for event in events if event.topic is Topic.HAND_OVER]
    shown = [
        each._replace(is_trouble=_is_present_trouble(each, model))
        for each in sorted([*trouble, *gaps[-1:], *routine][:room], reverse=True)
    ]
    problem = f" (incomplete: {model.why_events_missing})" if model.why_events_missing else ""
    style = TITLE if model.why_events_missing in ("", HIDDEN) else TROUBLE
    return [ruled("EVENTS", style, problem, width), *_lines(shown, None, model, screen, width)]


def _is_present_trouble(event: ClusterEvent, model: ClusterView) -> bool:
    """Return whether an event is a recent loss, or a failure of a member while the cluster still needs a repair."""
    if event.topic is Topic.MEMBER:
        return event.is_trouble and model.diagnosis is not None
    return event.topic is Topic.LOSS and event.at_ms >= model.wall_ms - RECENT_MS


def _lines(
    events: Sequence[ClusterEvent], selected: ClusterEvent | None, model: ClusterView, screen: Screen, width: int
) -> list[Line]:
    times = [clock(event.at_ms, model.wall_ms, screen.zone) for event in events]
    for_time = max(map(len, times), default=0)
    lines: list[Line] = []
    for event, time in zip(events, times, strict=True):
        room = width - for_time - 5
        why = printable(f": {event.why}") if event.why else ""
        # The reason matters more than the middle of a long name or path.
        text = _with_short_names(event.text, max(room - cell_len(why), room // 2))
        style = "bold" if event is selected else "" if selected or event.is_trouble else LABEL
        lines.append(
            [
                (SELECTED if event is selected else " ", "bold"),
                (f"  {time:>{for_time}}  ", LABEL),
                (text, TROUBLE if event.is_trouble else style),
                (shortened(why, room - cell_len(text)), style),
            ]
        )
    return lines


def _with_short_names(text: str, width: int) -> str:
    """Shorten a sentence to `width` cells, by shortening its longest words. The end, such as an item's number, stays.

    >>> _with_short_names("webhooks-worker-7d9f8b6c5d-x2k4p lost /locks/a", 36)
    'webhooks-worker…-x2k4p lost /locks/a'
    """
    words = printable(text).split(" ")
    sizes = list(map(cell_len, words))
    fitting = (most for most in range(width, MIN_WORD, -1) if sum(min(size, most) + 1 for size in sizes) <= width + 1)
    most = next(fitting, MIN_WORD)
    return shortened(" ".join(shortened(word, most, is_name=True) for word in words), width, is_name=True)
