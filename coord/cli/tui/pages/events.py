"""The page with all events, and the short list of the newest events below the holders."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, Group, RenderableType, RenderResult

from coord.cli.common.shortening import truncate
from coord.cli.tui.data.view import ClusterEvent, ClusterView, Topic
from coord.cli.tui.listing import list_events, locate_selection
from coord.cli.tui.state import UiState
from coord.cli.tui.widgets.docked import Docked
from coord.cli.tui.widgets.names import NameCell
from coord.cli.tui.widgets.styles import LABEL, TROUBLE
from coord.cli.tui.widgets.table import Column, ScrollingTable
from coord.cli.tui.widgets.text import choose_title_style, render_list_title, render_title
from coord.cli.tui.widgets.times import format_clock
from coord_protocol.printable import printable

RECENT_MS: Final = 300_000  # below the list of holders, an older loss has no colour
EVENTS_WITHOUT_HEIGHT: Final = 10
MIN_WORD_WIDTH: Final = 16  # cells; enough for the beginning and the end of a pod's name


def render_events(view: ClusterView, state: UiState) -> RenderableType:
    events = list_events(view, state)
    selected = locate_selection([event.id for event in events], state.page.selection)
    order = "the newest first"
    if not state.page.filter_text and not state.shows_all:
        order += "; a lists all hand-overs"
    title = render_list_title(
        "EVENTS",
        len(events),
        len(view.events),
        order,
        problem=view.why_events_missing,
        filter_text=state.page.filter_text,
    )
    table = ScrollingTable(
        _make_columns(view, state),
        events,
        selected,
        row_style=lambda event: TROUBLE if event.is_trouble else "",
        has_headings=False,
    )
    return Docked(table, top=title)


def render_newest_events(view: ClusterView, state: UiState) -> RenderableType:
    """Return the events below the list of holders."""
    if not view.events and not view.why_events_missing:
        return Group()
    problem = f"incomplete: {view.why_events_missing}" if view.why_events_missing else ""
    title = render_title("EVENTS", problem, style=choose_title_style(view.why_events_missing))
    return Docked(NewestEvents(view, state), top=title)


@dataclass(frozen=True, slots=True)
class NewestEvents:
    """As many events as fit. Hand-overs are frequent, so they get only the lines that the other events leave."""

    view: ClusterView
    state: UiState

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        filter_text = self.state.page.filter_text
        newest_first = self.view.events[::-1]
        matching = [event for event in newest_first if event.topic is Topic.MEMBER or filter_text in event.text]
        important = [event for event in matching if event.topic in (Topic.MEMBER, Topic.LOSS)]
        gaps = [event for event in newest_first if event.topic is Topic.GAP]
        routine = [event for event in matching if event.topic is Topic.HAND_OVER]

        events = [*important, *gaps[:1], *routine][: options.height or EVENTS_WITHOUT_HEIGHT]
        columns = _make_columns(self.view, self.state)
        yield ScrollingTable(columns, sorted(events, reverse=True), row_style=self._choose_style, has_headings=False)

    def _choose_style(self, event: ClusterEvent) -> str:
        """Highlight a recent loss, and the failure of a member while the cluster still needs a repair."""
        if event.topic is Topic.MEMBER:
            is_trouble = event.is_trouble and self.view.diagnosis is not None
        else:
            is_trouble = event.topic is Topic.LOSS and event.at_ms >= self.view.wall_ms - RECENT_MS
        return TROUBLE if is_trouble else LABEL


def _make_columns(view: ClusterView, state: UiState) -> Sequence[Column[ClusterEvent]]:
    return [
        Column("time", lambda event: format_clock(event.at_ms, view.wall_ms, state.zone), style=LABEL),
        Column("event", lambda event: Sentence(f"{event.text}: {event.why}" if event.why else event.text), width=10),
    ]


@dataclass(frozen=True, slots=True)
class Sentence:
    """A sentence that loses the middle of its longest words if it is too long, because its end has the reason."""

    text: str

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        words = printable(self.text).split(" ")
        max_word_width = min(max(map(cell_len, words)), options.max_width)
        while max_word_width > MIN_WORD_WIDTH and cell_len(" ".join(words)) > options.max_width:
            max_word_width -= 1
            words = [truncate(word, max_word_width, is_name=True) for word in printable(self.text).split(" ")]
        yield NameCell(" ".join(words))
