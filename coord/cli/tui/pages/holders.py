"""The first page: the problems, the holders with a preview of the selected row, and the newest events."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from rich.console import Console, ConsoleOptions, Group, RenderableType, RenderResult
from rich.table import Table

from coord.cli.common.formatting import quantity
from coord.cli.tui.data.problems import Problem
from coord.cli.tui.data.view import ClusterView
from coord.cli.tui.listing import find_position, find_selected_line, list_jobs, list_problems
from coord.cli.tui.pages.events import render_newest_events, shorten_sentence
from coord.cli.tui.pages.jobs import render_jobs
from coord.cli.tui.state import UiState
from coord.cli.tui.widgets.cluster import render_diagnosis, render_members
from coord.cli.tui.widgets.holders import measure_holders, render_holders
from coord.cli.tui.widgets.preview import render_preview
from coord.cli.tui.widgets.styles import TROUBLE, TROUBLE_MARK, URGENT
from coord.cli.tui.widgets.table import WIDE, Column, ScrollingTable, find_window
from coord.cli.tui.widgets.text import FRAME_HEIGHT, render_panel

# At 80 × 24, these limits leave room for each of the four groups of holders, however many problems there are.
LINES_PER_PROBLEM: Final = 6  # lines of the page for each visible problem
LINES_PER_EVENT: Final = 7
MIN_HEIGHT_FOR_EVENTS: Final = 15  # lines below the problems
TALL: Final = 22  # lines below the problems; on a shorter page, the events stay in place while holders come and go
PREVIEW_HEIGHT: Final = 16  # lines for the facts and a short timeline


@dataclass(frozen=True, slots=True)
class HoldersPage:
    """Without a height, as for `--once`, the page has all rows, and includes the jobs and the servers' diagnosis."""

    view: ClusterView
    state: UiState

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        if options.height is None:
            yield from self._render_report(options.max_width)
        else:
            yield from self._render_panels(options.max_width, options.height)

    def _render_report(self, width: int) -> RenderResult:
        problems = list_problems(self.view, self.state)
        if problems:
            yield _render_problems(problems, None, width, height=None)
        if any(problem.row is None for problem in problems):
            yield render_panel(Group(render_members(self.view), render_diagnosis(self.view)), "Members", height=None)
        yield render_holders(self.view, width=width, height=None, state=self.state)
        if list_jobs(self.view, self.state) or self.view.omits_idle_recipes:
            yield render_jobs(self.view, self.state, has_selection=False)
        yield render_newest_events(self.view, self.state, height=None)

    def _render_panels(self, width: int, height: int) -> RenderResult:
        view = self.view
        selected = find_selected_line(view, self.state)
        selected_id = None if selected is None else selected.id

        if problems := list_problems(view, self.state):
            problems_height = min(len(problems), max(height // LINES_PER_PROBLEM, 1)) + FRAME_HEIGHT
            yield _render_problems(problems, selected_id, width, problems_height)
            height = max(height - problems_height, FRAME_HEIGHT + 1)

        events_height = height // LINES_PER_EVENT + FRAME_HEIGHT if height >= MIN_HEIGHT_FOR_EVENTS else 0
        if height >= TALL:
            holders_height = max(measure_holders(view, self.state), PREVIEW_HEIGHT if width >= WIDE else 0)
            events_height = max(events_height, height - holders_height)
        height -= events_height

        if width >= WIDE and selected is not None:
            preview_width = width // 3
            holders = render_holders(
                view, width=width - preview_width, height=height, state=self.state, selected_id=selected_id
            )
            grid = Table.grid()
            grid.add_row(holders, render_preview(view, self.state, selected, width=preview_width, height=height))
            yield grid
        else:
            yield render_holders(view, width=width, height=height, state=self.state, selected_id=selected_id)

        if events_height:
            yield render_newest_events(view, self.state, events_height)


def _render_problems(
    problems: Sequence[Problem], selected_id: str | None, width: int, height: int | None
) -> RenderableType:
    columns: list[Column[Problem]] = [
        Column("subject", lambda problem: problem.subject, is_name=True),
        Column("problem", lambda problem: problem.text, width=width // 2, shorten=shorten_sentence),
    ]
    visible = problems if height is None else _choose_visible(problems, selected_id, height - FRAME_HEIGHT)
    selected = find_position([problem.id for problem in visible], selected_id)
    table = ScrollingTable(
        columns,
        visible,
        selected,
        row_style=lambda problem: URGENT if problem.is_urgent else "",
        row_mark=lambda _: TROUBLE_MARK,
        has_headings=False,
    )
    hint = "" if selected is None else "enter shows the details"
    style = URGENT if problems[0].is_urgent else TROUBLE
    return render_panel(table, quantity(len(problems), "problem"), hint, height=height, style=style)


def _choose_visible(problems: Sequence[Problem], selected_id: str | None, max_lines: int) -> list[Problem]:
    """Return the worst problem, which does not scroll away, and the problems around the selection."""
    worst, *others = problems
    selected = find_position([problem.id for problem in others], selected_id)
    window = find_window(len(others), max(max_lines - 1, 1), selected)
    return [worst, *others[window.start : window.stop]]
