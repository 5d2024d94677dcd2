"""The user's choices, and the effect of each key. Pure: a state and a key give the next state.

The navigation follows k9s. The screen shows one *page*. A number or a `:` command chooses a view, Enter opens a page
for the selected row, and Escape returns to the previous page, with its filter and its selection.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, tzinfo
from enum import StrEnum
from math import inf
from typing import Any, Final

from coord.admin import HoldingKind, Tenure
from coord.admin.history.holders import is_loss
from coord.cli.tui.holdings import Holding, QueuedZnode
from coord.cli.tui.model import ClusterEvent, ClusterView, Directory, Topic
from coord_protocol.paths import is_valid_path, join, split

PAGE: Final = 10  # lines
MAX_LISTED_HAND_OVERS: Final = 5  # in the list of events, unless the user asks for more

CONFIRMATION: Final = "yes"
"""Answer that ends a session or lease. A single `y` would be dangerous: a user who types the filter "proxy" without the
`/` presses `x` and then `y`."""


class View(StrEnum):
    """Kind of a page."""

    HOLDERS = "holders"
    EVENTS = "events"
    TREE = "tree"
    MEMBERS = "members"

    DETAILS = "details"
    """One holding, with its past holders."""

    VALUE = "value"
    """One znode, with its history."""


MAIN_VIEWS: Final = {"1": View.HOLDERS, "2": View.EVENTS, "3": View.TREE, "4": View.MEMBERS}
"""The views that have a key and a command."""


@dataclass(frozen=True, slots=True)
class Page:
    """One view, with its selection and its filter."""

    view: View = View.HOLDERS
    subject: str = ""
    """`Holding.id` for the details, or the path for the tree and for a value."""

    selected: str = ""
    """One of `row_ids`. If that row is not there (any more), the first row is selected."""

    filter: str = ""
    """Text that a row must contain to be listed; "" lists all."""


class Sort(StrEnum):
    """Sort orders of the list. The key `s` selects the next order."""

    TROUBLE = "trouble"
    """Trouble first, and then by kind and path. A row moves only when its trouble begins or ends."""

    REMAINING = "remaining"
    """Shortest remaining time first."""

    HOLDER = "holder"
    PATH = "path"
    WAITING = "waiting"
    """Longest queue first."""

    def next(self) -> "Sort":
        sorts = list(Sort)
        return sorts[(sorts.index(self) + 1) % len(sorts)]


_RANKS: Final[Mapping[str, int]] = {
    HoldingKind.LEASE: 1,
    HoldingKind.SEMAPHORE: 2,
    HoldingKind.LOCK: 2,
    HoldingKind.ZNODE: 3,
}
"""Place of a kind in the list; 0 for the other kinds. Locks come and go, so they follow the rows that stay."""

_ORDERS: Final[Mapping[Sort, Callable[[Holding], Any]]] = {
    Sort.TROUBLE: lambda holding: (
        min(holding.trouble, default=inf),
        holding.kind is HoldingKind.SESSION,
        _RANKS.get(holding.kind, 0),
        not holding.path,
        holding.id,
    ),
    Sort.REMAINING: lambda holding: (lease.remaining_ms if (lease := holding.first_to_expire) else inf, holding.id),
    Sort.HOLDER: lambda holding: ([each.name for each in holding.holders[:1]], holding.id),
    Sort.PATH: lambda holding: (not holding.path, holding.id),
    Sort.WAITING: lambda holding: (-len(holding.waiting), _RANKS.get(holding.kind, 0), not holding.path, holding.id),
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

    page: Page = Page()
    previous: tuple[Page, ...] = ()
    """The pages to which Escape returns, the last one first."""

    sort: Sort = Sort.TROUBLE

    is_typing: bool = False
    """Whether the user is typing the filter, so that keys are added to it."""

    command: str | None = None
    """Text that the user has typed after `:`; None unless the user is typing a command."""

    shows_all: bool = False
    """Whether sessions that hold nothing, and all routine hand-overs, are listed too."""

    question: Question | None = None

    notice: str = ""
    """Outcome of the last question or command, shown until the next key."""

    is_paused: bool = False
    shows_help: bool = False
    is_done: bool = False

    zone: tzinfo | None = UTC
    """Time zone for times of day; None for the local zone."""


def rows_of(holdings: Sequence[Holding], screen: Screen) -> list[Holding]:
    """Return the holdings that the list shows, in order."""
    wanted = screen.page.filter
    rows = [
        holding
        for holding in holdings
        if (screen.shows_all or holding.kind is not HoldingKind.SESSION)
        and (not wanted or wanted in holding.path or _has_holder(holding, wanted))
    ]
    rows.sort(key=_ORDERS[screen.sort])
    return rows


def _has_holder(holding: Holding, wanted: str) -> bool:
    is_group = holding.kind is HoldingKind.GROUP
    return any(
        wanted in each.name or wanted in each.lease.name or (is_group and wanted in each.znode)
        for each in holding.holders
    )


def events_of(model: ClusterView, screen: Screen) -> list[ClusterEvent]:
    """Return the events that the page lists, the newest first.

    No filter hides a gap. A gap is about all earlier events, so of several gaps in a row only the newest is listed.
    """
    events: list[ClusterEvent] = []
    wanted, hand_overs = screen.page.filter, 0
    for event in reversed(model.events):
        if event.topic is Topic.GAP:
            is_listed = not events or events[-1].topic is not Topic.GAP
        elif wanted or screen.shows_all:
            is_listed = wanted in f"{event.text}: {event.why}"
        else:
            hand_overs += event.topic is Topic.HAND_OVER
            is_listed = event.topic is not Topic.HAND_OVER or hand_overs <= MAX_LISTED_HAND_OVERS
        if is_listed:
            events.append(event)
    return events


def names_of(directory: Directory, page: Page) -> list[str]:
    """Return the names that a page of the tree lists."""
    return [name for name in directory.names if page.filter in name] if directory.path == page.subject else []


def opened(holdings: Sequence[Holding], screen: Screen) -> Holding | None:
    """Return the holding whose details are shown, or None if another view is shown or the holding has ended."""
    page = screen.page
    return next((each for each in holdings if page.view is View.DETAILS and each.id == page.subject), None)


def tenure_id(tenure: Tenure) -> str:
    return f"{tenure.token} {tenure.znode}"


def row_ids(model: ClusterView, screen: Screen) -> list[str]:
    """Return an id for each row of the page, in order. A row keeps its id when the model changes."""
    page = screen.page
    match page.view:
        case View.HOLDERS:
            return [holding.id for holding in rows_of(model.holdings, screen)]
        case View.EVENTS:
            return [event.id for event in events_of(model, screen)]
        case View.TREE:
            return names_of(model.directory, page)
        case View.DETAILS:
            holding = opened(model.holdings, screen)
            znodes = [each.znode for each in (holding.contenders if holding else ())]
            items = [each.info.name for each in model.items_of(page.subject)]
            return [*znodes, *items, *map(tenure_id, model.past_holders(page.subject))]
        case View.MEMBERS:
            return []
        case View.VALUE:
            return list(map(str, range(len(model.versions.value) + len(model.versions.changes))))


def position_in(ids: Sequence[str], page: Page) -> int:
    """Return the position of the selected row, or 0 if it is not among `ids`."""
    return ids.index(page.selected) if page.selected in ids else 0


def press(screen: Screen, key: str, model: ClusterView) -> Screen:
    """Return the state of the screen after a key press.

    `key` is a character or one of the names in `coord.cli.tui.keys`. `model` is the model that the user sees.
    """
    if screen.question is not None:
        question = _answer(screen.question, key)
        return replace(screen, question=question, notice=screen.notice if question else "cancelled")
    screen = replace(screen, notice="")
    if screen.is_typing:
        wanted = _typed(screen.page.filter, key)
        return replace(screen, page=replace(screen.page, filter=wanted), is_typing=key not in ("enter", "esc"))
    if screen.command is not None:
        command = _typed(screen.command, key)
        screen = replace(screen, command=None if key in ("enter", "esc") else command)
        return _run(screen, command) if key == "enter" else screen
    match key:
        case "q":
            return replace(screen, is_done=True)
        case "?":
            return replace(screen, shows_help=not screen.shows_help)
        case "esc" if screen.shows_help:
            return replace(screen, shows_help=False)
        case "p" | " ":
            return replace(screen, is_paused=not screen.is_paused)
        case ":":
            return replace(screen, command="", shows_help=False)
        case _ if key in MAIN_VIEWS:
            return _switch(screen, MAIN_VIEWS[key])
        case _:
            return screen if screen.shows_help else _press_in_page(screen, key, model)


def _press_in_page(screen: Screen, key: str, model: ClusterView) -> Screen:
    page, ids = screen.page, row_ids(model, screen)
    position = position_in(ids, page)
    match key:
        case "esc" if page.filter:
            return replace(screen, page=replace(page, filter=""))
        case "esc" | "left" | "h" if screen.previous:
            return replace(screen, page=screen.previous[-1], previous=screen.previous[:-1])
        case "/" if page.view in (View.HOLDERS, View.EVENTS, View.TREE):
            return replace(screen, is_typing=True)
        case "s" if page.view is View.HOLDERS:
            return replace(screen, sort=screen.sort.next())
        case "a" if page.view in (View.HOLDERS, View.EVENTS):
            return replace(screen, shows_all=not screen.shows_all)
        case _ if ids and key in _STEPS:
            position = min(max(position + _STEPS[key], 0), len(ids) - 1)
            is_following = page.view is View.EVENTS and position == 0  # the selection stays on the newest event
            return replace(screen, page=replace(page, selected="" if is_following else ids[position]))
        case _:
            return _press_on_row(screen, key, model, position, ids[position]) if ids else screen


def _press_on_row(screen: Screen, key: str, model: ClusterView, position: int, row: str) -> Screen:
    page = screen.page

    def open_page(view: View, subject: str) -> Screen:
        return replace(screen, page=Page(view, subject), previous=(*screen.previous, replace(page, selected=row)))

    match page.view, "enter" if key in ("right", "l") else key:
        case View.HOLDERS, "enter" | "x" if (listed := rows_of(model.holdings, screen)[position]).quota:
            return open_page(View.TREE, listed.path)
        case View.HOLDERS, "enter":
            return open_page(View.DETAILS, row)
        case View.HOLDERS, "x":
            holders = rows_of(model.holdings, screen)[position].holders
            if len(holders) == 1:
                return _ask(screen, holders[0], model)
            return replace(open_page(View.DETAILS, row), notice="select one holder, then press x" if holders else "")
        case View.DETAILS, "x" if (holding := opened(model.holdings, screen)) and position < len(holding.contenders):
            return _ask(screen, holding.contenders[position], model)
        case View.DETAILS, "n":
            lost = [tenure_id(each) for each in model.past_holders(page.subject) if is_loss(each)]
            following = lost[(lost.index(row) + 1) % len(lost) if row in lost else 0] if lost else row
            return replace(screen, page=replace(page, selected=following))
        case View.EVENTS, "enter" if path := events_of(model, screen)[position].path:
            return open_page(View.DETAILS, path)
        case View.TREE, "enter" | "v":
            entry = model.directory.entries.get(row)
            is_leaf = entry is not None and entry.stat is not None and not entry.stat.num_children
            return open_page(View.VALUE if is_leaf or key == "v" else View.TREE, join(page.subject, row))
        case View.TREE, "t":
            return open_page(View.DETAILS, join(page.subject, row))
        case _:
            return screen


def _switch(screen: Screen, view: View, path: str = "/") -> Screen:
    """Show a main view. From there, Escape leads through the ancestors of `path` to the list of holders."""
    pages = [Page(view, path if view is View.TREE else "")]
    while view is View.TREE and path != "/":
        path, name = split(path)
        pages.insert(0, Page(view, path, name))
    previous = () if view is View.HOLDERS else (Page(), *pages[:-1])
    return replace(screen, page=pages[-1], previous=previous, shows_help=False)


def _run(screen: Screen, command: str) -> Screen:
    """Run a `:` command: the name of a view or its beginning, for the tree also with a path."""
    word, _, path = command.strip().partition(" ")
    if not word:
        return screen
    if "quit".startswith(word):
        return replace(screen, is_done=True)
    view = next((view for view in MAIN_VIEWS.values() if view.startswith(word)), None)
    if view is None or (path and not (view is View.TREE and is_valid_path(path))):
        return replace(
            screen, notice=f"unknown command {command!r}; type holders, events, tree [/PATH], members or quit"
        )
    return _switch(screen, view, path or "/")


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


def _typed(text: str, key: str) -> str:
    """Return the text of a filter or a command after a key."""
    match key:
        case "esc" | "erase":
            return ""
        case "backspace":
            return text[:-1]
        case _:
            return text + key if len(key) == 1 else text
