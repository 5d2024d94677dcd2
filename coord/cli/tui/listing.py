"""The rows that each page lists, in their order, and the position of the selection among them."""

from collections.abc import Sequence
from dataclasses import replace
from math import inf
from typing import Any, Final, assert_never

from coord.admin import RecipeKind
from coord.cli.tui.data.rows import Row
from coord.cli.tui.data.view import ClusterEvent, ClusterView, Directory, Topic, identify_tenure
from coord.cli.tui.state import PageKind, PageState, RowSelection, Sort, UiState

MAX_LISTED_HAND_OVERS: Final = 5  # in the list of events, unless the user asks for more

_KIND_ORDER: Final = {
    RecipeKind.ELECTION: 0,
    RecipeKind.QUEUE: 0,
    RecipeKind.PARTITIONS: 0,
    RecipeKind.JOB: 0,
    RecipeKind.LOCK: 1,  # locks come and go, so they follow the few recipes that stay
    RecipeKind.SEMAPHORE: 1,
    RecipeKind.LEASE: 2,
    RecipeKind.ZNODE: 3,
    RecipeKind.SESSION: 4,
}


def list_rows(view: ClusterView, state: UiState) -> list[Row]:
    """Return the rows of the list of holders, filtered and sorted."""
    rows = [row for row in view.rows if state.shows_all or row.kind is not RecipeKind.SESSION]
    if filter_text := state.page.filter_text:
        rows = [row for row in rows if _matches(row, filter_text)]
    return sorted(rows, key=lambda row: (_sort_key(view, row, state.sort), not row.path, row.subject))


def _matches(row: Row, filter_text: str) -> bool:
    if filter_text in row.path:
        return True
    return any(filter_text in holder.name or filter_text in holder.lease.name for holder in row.holders)


def _sort_key(view: ClusterView, row: Row, sort: Sort) -> Any:
    match sort:
        case Sort.TROUBLE:
            is_lock = row.kind in (RecipeKind.LOCK, RecipeKind.SEMAPHORE)
            age = view.longest_hold(row) if is_lock else 0.0
            return min(row.trouble, default=inf), _KIND_ORDER[row.kind], -age
        case Sort.REMAINING:
            return inf if row.remaining_ms is None else row.remaining_ms
        case Sort.HOLDER:
            return row.holders[0].name if row.holders else ""
        case Sort.PATH:
            return not row.path
        case Sort.WAITING:
            return -len(row.waiters), _KIND_ORDER[row.kind]
        case _:
            assert_never(sort)


def list_events(view: ClusterView, state: UiState) -> list[ClusterEvent]:
    """Return the events of the events page, the newest first.

    No filter hides a gap. A gap concerns all earlier events, so of several consecutive gaps only the newest is listed.
    """
    events: list[ClusterEvent] = []
    filter_text = state.page.filter_text
    hand_overs = 0
    for event in reversed(view.events):
        if event.topic is Topic.GAP:
            is_listed = not events or events[-1].topic is not Topic.GAP
        elif filter_text or state.shows_all:
            is_listed = filter_text in f"{event.text}: {event.why}"
        elif event.topic is Topic.HAND_OVER:
            hand_overs += 1
            is_listed = hand_overs <= MAX_LISTED_HAND_OVERS
        else:
            is_listed = True
        if is_listed:
            events.append(event)
    return events


def list_names(directory: Directory, page: PageState) -> list[str]:
    """Return the names of the children on a page of the tree; nothing before the directory is read."""
    if directory.path != page.subject:
        return []
    return [name for name in directory.names if page.filter_text in name]


def find_opened_row(view: ClusterView, page: PageState) -> Row | None:
    """Return the row whose details a page shows; None for other pages, and if nothing is held there now."""
    if page.kind is not PageKind.DETAILS:
        return None
    rows = [row for row in view.rows if row.subject == page.subject and row.quota is None]
    of_same_kind = [row for row in rows if row.kind is page.recipe_kind]
    return next(iter(of_same_kind or rows), None)


def list_row_ids(view: ClusterView, state: UiState) -> list[str]:
    """Return an id for each row of the current page that can be selected. A row keeps its id in later views."""
    page = state.page
    match page.kind:
        case PageKind.HOLDERS:
            return [row.id for row in list_rows(view, state)]
        case PageKind.EVENTS:
            return [event.id for event in list_events(view, state)]
        case PageKind.TREE:
            return list_names(view.page.directory, page)
        case PageKind.DETAILS:
            row = find_opened_row(view, page)
            znodes = [] if row is None else [owner.znode for owner in row.owners]
            items = [item.info.name for item in view.list_items(page.subject)]
            tenures = [identify_tenure(tenure) for tenure in view.list_past_holders(page.subject)]
            return [*znodes, *items, *tenures]
        case PageKind.VALUE:
            versions = view.page.versions
            return [str(line) for line in range(len(versions.value) + len(versions.changes))]
        case PageKind.MEMBERS | PageKind.HELP:
            return []
        case _:
            assert_never(page.kind)


def locate_selection(row_ids: Sequence[str], selection: RowSelection) -> int:
    """Return the position of the selected row, or of the row that has taken its place; 0 without rows.

    >>> locate_selection(["a", "c", "d"], RowSelection("d", 3)), locate_selection(["a", "c", "d"], RowSelection("b", 1))
    (2, 1)
    """
    if selection.row_id in row_ids:
        return row_ids.index(selection.row_id)
    return max(min(selection.position, len(row_ids) - 1), 0)


def find_selected_id(view: ClusterView, state: UiState) -> str | None:
    """Return the id of the selected row of the current page; None if the page has no rows."""
    row_ids = list_row_ids(view, state)
    return row_ids[locate_selection(row_ids, state.page.selection)] if row_ids else None


def follow_selection(view: ClusterView, state: UiState) -> UiState:
    """Record where the selected row is in a new view. If that row is gone, select the row at its position."""
    if state.page.selection.row_id is None:
        return state
    row_ids = list_row_ids(view, state)
    if not row_ids:
        return state  # the page's data may not be read yet
    position = locate_selection(row_ids, state.page.selection)
    return replace(state, page=replace(state.page, selection=RowSelection(row_ids[position], position)))
