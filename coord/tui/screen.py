"""The user's choices, and the effect of each key. Pure: a state and a key give the next state."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, tzinfo
from enum import StrEnum
from typing import Any, Final

from coord.tui.claims import WITH_QUEUE, Holding, HoldingKind, QueuedZnode
from coord.tui.model import ClusterView

PAGE: Final = 10  # lines

CONFIRMATION: Final = "yes"
"""Answer that ends a session or lease. With a single `y`, the filter "proxy" typed without its `/` would end one."""


class Sort(StrEnum):
    """Sort orders of the list. The key `s` selects the next one."""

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
    Sort.REMAINING: lambda claim: (claim.first_to_expire.remaining_ms, claim.id),
    Sort.HOLDER: lambda claim: (claim.holders[0].name, claim.id),
    Sort.PATH: lambda claim: (not claim.path, claim.id),
    Sort.WAITING: lambda claim: (-len(claim.waiting), claim.kind not in WITH_QUEUE, not claim.path, claim.id),
}


@dataclass(frozen=True, slots=True)
class Question:
    """Request to confirm the end of a session or lease. Its target does not change when the list changes."""

    target: QueuedZnode
    cluster_id: str
    answer: str = ""
    """Start of `CONFIRMATION` that the user has typed."""

    is_confirmed: bool = False


@dataclass(frozen=True, slots=True)
class Screen:
    sort: Sort = Sort.WAITING
    filter: str = ""
    """Show only claims whose path or holder's name contains this text."""

    is_typing: bool = False
    """Keys are added to the filter."""

    shows_idle: bool = False
    """Also list sessions that hold nothing."""

    selected: str = ""
    """`Holding.id` of the selected line. If it is not in the list (any more), the first line is selected."""

    looks_at: str = ""
    """`Holding.id` of the claim whose details are shown; empty if the list is shown."""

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


def rows_of(claims: Sequence[Holding], screen: Screen) -> list[Holding]:
    """Return the claims that the list shows, in order."""
    wanted = screen.filter
    rows = [
        claim
        for claim in claims
        if (screen.shows_idle or claim.kind is not HoldingKind.SESSION)
        and (not wanted or wanted in claim.path or _has_holder(claim, wanted))
    ]
    rows.sort(key=_ORDERS[screen.sort])
    return rows


def _has_holder(claim: Holding, wanted: str) -> bool:
    is_group = claim.kind is HoldingKind.GROUP
    return any(wanted in each.name or (is_group and wanted in each.znode) for each in claim.holders)


def opened(claims: Sequence[Holding], screen: Screen) -> Holding | None:
    """Return the claim whose details are shown, or None if the list is shown or the claim has ended."""
    return next((claim for claim in claims if claim.id == screen.looks_at), None)


def contender_position(claim: Holding, screen: Screen) -> int:
    """Return the position of the selected line of the details, or 0 if that contender has left."""
    return next((position for position, each in enumerate(claim.contenders) if each.znode == screen.contender), 0)


def position_of(rows: Sequence[Holding], screen: Screen) -> int:
    """Return the position of the selected line, or 0 if it is not in the list."""
    return next((position for position, claim in enumerate(rows) if claim.id == screen.selected), 0)


def press(screen: Screen, key: str, model: ClusterView) -> Screen:
    """Return the state after a key. `key` is a character or a name from `keys`; `model` is on the screen."""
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
        case "esc" | "left" | "h" if screen.looks_at:
            return replace(screen, looks_at="")
        case "esc":
            return replace(screen, filter="")
        case "?":
            return replace(screen, shows_help=not screen.shows_help)
        case "p" | " ":
            return replace(screen, is_paused=not screen.is_paused)
    if screen.shows_help:
        return screen
    return _press_in_details(screen, key, model) if screen.looks_at else _press_in_list(screen, key, model)


def _press_in_list(screen: Screen, key: str, model: ClusterView) -> Screen:
    rows = rows_of(model.claims, screen)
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
            return replace(screen, selected=chosen, looks_at=chosen, contender="", notice=notice)
        case _ if rows and key in _STEPS:
            return replace(screen, selected=rows[_moved(position, key, len(rows))].id)
        case _:
            return screen


def _press_in_details(screen: Screen, key: str, model: ClusterView) -> Screen:
    claim = opened(model.claims, screen)
    if claim is None:
        return screen
    contenders, position = claim.contenders, contender_position(claim, screen)
    if key in _STEPS:
        return replace(screen, contender=contenders[_moved(position, key, len(contenders))].znode)
    return _ask(screen, contenders[position], model) if key == "x" else screen


def _ask(screen: Screen, target: QueuedZnode, model: ClusterView) -> Screen:
    """Open the question. A pause ends, because the user must see what the target holds now."""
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
