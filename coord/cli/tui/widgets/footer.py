"""The bottom of every page: the last notice, and then the tabs and key hints, or the text that the user is typing."""

from dataclasses import dataclass

from rich.console import Console, ConsoleOptions, RenderResult
from rich.padding import Padding
from rich.text import Text

from coord.cli.tui.bindings import list_bindings
from coord.cli.tui.state import CONFIRMING_WORD, MAIN_PAGES, UiState
from coord.cli.tui.widgets.styles import LABEL, SELECTED, TITLE, TROUBLE
from coord.cli.tui.widgets.table import NARROW
from coord.cli.tui.widgets.text import make_line, make_paragraph

CURSOR = ("_", "blink")


@dataclass(frozen=True, slots=True)
class Footer:
    state: UiState

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        state = self.state
        if state.notice:
            yield Padding.indent(make_paragraph(state.notice, TROUBLE), 1)

        if state.confirmation is not None:
            yield make_line((f" type {CONFIRMING_WORD} and enter, or esc: {state.confirmation.answer}", TITLE), CURSOR)
        elif state.is_typing:
            hint = ("  enter keeps it, esc drops it", LABEL)
            yield make_line((f" filter: {state.page.filter_text}", TITLE), CURSOR, hint)
        else:
            yield self._render_keys(options.max_width)

    def _render_keys(self, width: int) -> Text:
        line = self._render_tabs() if width > NARROW else make_line()
        for binding in list_bindings(self.state.page.kind):
            if binding.hint:
                hint = make_line((f" {binding.keys[0]}", TITLE), (f" {binding.hint} ", LABEL))
                if line.cell_len + hint.cell_len > width:
                    break
                line.append_text(hint)
        return line

    def _render_tabs(self) -> Text:
        """Return the main pages, with a highlight on the page from which the user has come."""
        visited = [page.kind for page in (*self.state.previous, self.state.page) if page.kind in MAIN_PAGES.values()]
        tabs = [(f" {key} {kind} ", SELECTED if kind is visited[-1] else "") for key, kind in MAIN_PAGES.items()]
        return make_line(*tabs)
