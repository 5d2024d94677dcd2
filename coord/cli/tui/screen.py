"""The user's choices, and the effect of each key. Pure: a state and a key give the next state."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, tzinfo
from enum import StrEnum
from typing import Any, Final

from coord.cli.tui.holdings import WITH_QUEUE, Holding, QueuedZnode
from coord.cli.tui.model import ClusterView
from coord_client import HoldingKind

PAGE: Final = 10  # lines

CONFIRMATION: Final = "yes"
"""Answer that ends a session or lease. A single `y` would be dangerous: a user who types the filter "proxy" without the
`/` presses `x` and then `y`."""


class Sort(StrEnum):
    """Sort orders of the list. The key `s` selects the next order."""

    REMAINING = "remaining"
    """Shortest remaining time first."""

    HOLDER = "holder"
    PATH = "path"
    WAITING = "waiting"
    """Longest queue first."""

    def next(self) -> "Sort":
        sorts = list(Sort)
        return sorts[(sorts.index(self) + 1) % len(sorts)]


_ORDERS: Final[Mapping[Sort, Callable[[Holding], Any]]] = {
    Sort.REMAINING: lambda holding: (holding.first_to_expire.remaining_ms, holding.id),
    Sort.HOLDER: lambda holding: (holding.holders[0].name, holding.id),
    Sort.PATH: lambda holding: (not holding.path, holding.id),
    Sort.WAITING: lambda holding: (-len(holding.waiting), holding.kind not in WITH_QUEUE, not holding.path, holding.id),
}


@dataclass(frozen=True, slots=True)
class Question:
    """Request to confirm the end of a session or lease. Its target does not change when the list changes."""

    target: QueuedZnode
    cluster_id: str
    answer: str = ""
    """The part of `CONFIRMATION` that the user has typed so far."""

    is_confirmed: bool = False


@dataclass(frozen=True, slots=True)
class Screen:
    """The state of the user interface: what is shown, sorted, filtered and selected."""

    sort: Sort = Sort.WAITING
    filter: str = ""
    """Text that the path or a holder's name must contain for a holding to be listed; "" lists all."""

    is_typing: bool = False
    """Whether the user is typing the filter, so that keys are added to it."""

    shows_idle: bool = False
    """Whether sessions that hold nothing are listed, too."""

    selected: str = ""
    """`Holding.id` of the selected line. If it is not in the list (any more), the first line is selected."""

    opened_id: str = ""
    """`Holding.id` of the holding whose details are shown; empty if the list is shown."""

    contender: str = ""
    """Znode of the selected line of the details. If it is not there (any more), the first line is selected."""

    question: Question | None = None

    notice: str = ""
    """Outcome of the last question, shown until the next key."""

    is_paused: bool = False
    shows_help: bool = False
    is_done: bool = False

    zone: tzinfo = UTC
    """Time zone for times of day."""


def rows_of(holdings: Sequence[Holding], screen: Screen) -> list[Holding]:
    """Return the holdings that the list shows, in order."""
    wanted = screen.filter
    rows = [
        holding
        for holding in holdings
        if (screen.shows_idle or holding.kind is not HoldingKind.SESSION)
        and (not wanted or wanted in holding.path or _has_holder(holding, wanted))
    ]
    rows.sort(key=_ORDERS[screen.sort])
    return rows


def _has_holder(holding: Holding, wanted: str) -> bool:
    is_group = holding.kind is HoldingKind.GROUP
    return any(wanted in each.name or (is_group and wanted in each.znode) for each in holding.holders)


def opened(holdings: Sequence[Holding], screen: Screen) -> Holding | None:
    """Return the holding whose details are shown, or None if the list is shown or the holding has ended."""
    return next((holding for holding in holdings if holding.id == screen.opened_id), None)


def contender_position(holding: Holding, screen: Screen) -> int:
    """Return the position of the selected line of the details, or 0 if that contender has left."""
    return next((position for position, each in enumerate(holding.contenders) if each.znode == screen.contender), 0)


def position_of(rows: Sequence[Holding], screen: Screen) -> int:
    """Return the position of the selected line, or 0 if it is not in the list."""
    return next((position for position, holding in enumerate(rows) if holding.id == screen.selected), 0)


def press(screen: Screen, key: str, model: ClusterView) -> Screen:
    """Return the state of the screen after a key press.

    `key` is a character or one of the names in `coord.cli.tui.keys`. `model` is the model that the user sees.
    """
    if screen.question is not None:
        question = _answer(screen.question, key)
        return replace(screen, question=question, notice=screen.notice if question else "cancelled")
    screen = replace(screen, notice="")
    if screen.is_typing:
        return _type(screen, key)
    match key:
        case "q":
            return replace(screen, is_done=True)
        case "esc" if screen.shows_help:
            return replace(screen, shows_help=False)
        case "esc" | "left" | "h" if screen.opened_id:
            return replace(screen, opened_id="")
        case "esc":
            return replace(screen, filter="")
        case "?":
            return replace(screen, shows_help=not screen.shows_help)
        case "p" | " ":
            return replace(screen, is_paused=not screen.is_paused)
    if screen.shows_help:
        return screen
    return _press_in_details(screen, key, model) if screen.opened_id else _press_in_list(screen, key, model)


def _press_in_list(screen: Screen, key: str, model: ClusterView) -> Screen:
    rows = rows_of(model.holdings, screen)
    position = position_of(rows, screen)
    match key:
        case "s":
            return replace(screen, sort=screen.sort.next())
        case "a":
            return replace(screen, shows_idle=not screen.shows_idle)
        case "/":
            return replace(screen, is_typing=True)
        case "x" if rows and len(rows[position].holders) == 1:
            return _ask(screen, rows[position].holders[0], model)
        case "enter" | "right" | "l" | "x" if rows:
            chosen = rows[position].id
            notice = "select one holder, then press x" if key == "x" else ""
            return replace(screen, selected=chosen, opened_id=chosen, contender="", notice=notice)
        case _ if rows and key in _STEPS:
            return replace(screen, selected=rows[_moved(position, key, len(rows))].id)
        case _:
            return screen


def _press_in_details(screen: Screen, key: str, model: ClusterView) -> Screen:
    holding = opened(model.holdings, screen)
    if holding is None:
        return screen
    contenders, position = holding.contenders, contender_position(holding, screen)
    if key in _STEPS:
        return replace(screen, contender=contenders[_moved(position, key, len(contenders))].znode)
    return _ask(screen, contenders[position], model) if key == "x" else screen


def _ask(screen: Screen, target: QueuedZnode, model: ClusterView) -> Screen:
    """Open the confirmation question for `target`. This ends a pause, because the user must see what the target holds
    now."""
    return replace(screen, question=Question(target, model.cluster_id), is_paused=False)


def _answer(question: Question, key: str) -> Question | None:
    """Return the question after a key, or None if the key cancels it."""
    if key == "enter" and question.answer == CONFIRMATION:
        return replace(question, is_confirmed=True)
    answer = question.answer[:-1] if key == "backspace" else question.answer + key
    return replace(question, answer=answer) if CONFIRMATION.startswith(answer) else None


_STEPS: Final = {
    "down": 1,
    "j": 1,
    "up": -1,
    "k": -1,
    "page-down": PAGE,
    "page-up": -PAGE,
    "home": -1 << 30,
    "g": -1 << 30,
    "end": 1 << 30,
    "G": 1 << 30,
}


def _moved(position: int, key: str, lines: int) -> int:
    return min(max(position + _STEPS[key], 0), lines - 1)


def _type(screen: Screen, key: str) -> Screen:
    match key:
        case "enter":
            return replace(screen, is_typing=False)
        case "esc":
            return replace(screen, is_typing=False, filter="")
        case "backspace":
            return replace(screen, filter=screen.filter[:-1])
        case "erase":
            return replace(screen, filter="")
        case _ if len(key) == 1:
            return replace(screen, filter=screen.filter + key)
        case _:
            return screen
