"""The page with the value of a znode and its changes. The tree shows the beginning of both as a preview."""

from collections.abc import Sequence
from typing import Final

from rich.console import Group, RenderableType
from rich.padding import Padding

from coord.cli.tui.data.view import ClusterView, ZnodeLine
from coord.cli.tui.listing import list_row_ids, locate_selection
from coord.cli.tui.state import UiState
from coord.cli.tui.widgets.styles import LABEL, TROUBLE
from coord.cli.tui.widgets.text import make_line, make_paragraph, render_title
from coord.cli.tui.widgets.times import format_clock

PREVIEW_VALUE_LINES: Final = 4
INDENT: Final = 3

DIFF_STYLES: Final = {"+": "bright_blue", "-": "magenta"}


def render_value(view: ClusterView, state: UiState) -> RenderableType:
    """Return the lines from the selected line on, so that moving the selection scrolls."""
    versions = view.page.versions
    if versions.path != state.page.subject or versions.version is None:
        return render_title(f"VALUE {state.page.subject}", view.page.problem or "reading")
    first_line = locate_selection(list_row_ids(view, state), state.page.selection)
    first_change = max(first_line - len(versions.value), 0)
    return _render_lines(view, state, versions.value[first_line:], versions.changes[first_change:])


def render_preview(view: ClusterView, state: UiState, path: str) -> RenderableType:
    """Return the first lines of a znode's value and its newest changes; nothing until they are read."""
    versions = view.page.versions
    if versions.path != path:
        return Group()
    return _render_lines(view, state, versions.value[:PREVIEW_VALUE_LINES], versions.changes)


def _render_lines(
    view: ClusterView, state: UiState, value: Sequence[str], changes: Sequence[ZnodeLine]
) -> RenderableType:
    """Return the lines as a group. rich renders a group lazily, and stops at the bottom of the screen."""
    versions = view.page.versions
    return Group(
        render_title(f"VALUE {versions.path}", view.page.problem, "" if versions.value else "empty"),
        *(Padding.indent(make_paragraph(line), INDENT) for line in value),
        render_title("HISTORY", "the newest first" if versions.changes else "no changes"),
        *(_render_change(view, state, line) for line in changes),
    )


def _render_change(view: ClusterView, state: UiState, line: ZnodeLine) -> RenderableType:
    if line.at_ms is None:
        return Padding.indent(make_paragraph(line.text, DIFF_STYLES.get(line.text[:1], LABEL)), INDENT)
    time = format_clock(line.at_ms, view.wall_ms, state.zone)
    return make_line((f" {time}  ", LABEL), (line.text, TROUBLE if line.text.startswith("GAP") else ""))
