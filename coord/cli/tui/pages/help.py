"""The page that explains the keys and the columns."""

from typing import Final

from rich.console import RenderableType
from rich.padding import Padding
from rich.table import Table

from coord.cli.tui.data.view import ClusterView
from coord.cli.tui.state import UiState
from coord.cli.tui.widgets.styles import LABEL, TITLE
from coord.cli.tui.widgets.text import make_line, make_paragraph

KEYS: Final = {
    "1 2 3 4": "choose a page",
    "↑↓ j k": "move; also the page keys",
    "enter esc": "open the row; go back",
    "/ s a": "filter; sort; list all",
    "x": "revoke (operators only)",
    "v t n": "value; timeline; next loss",
    "p": "pause the screen",
}
"""These lines fit a screen of 40 × 10 cells."""

TERMS: Final = {
    "!": "trouble: little time left, a full quota, dead letters, or a hold, wait or job that is longer than --slow",
    "lock": "also an election of kazoo or Curator, unless --election names it",
    "+2": "two more holders; the details list them",
    "held": "time since the client became the holder; ≤ means at most",
    "left": "time until the first holder expires if it stays silent",
    "timeouts": "failed try-locks, and waiters that have left without the lock",
    "GAP ?": "the earlier past is unknown, or left out",
    "lag": "entries that are committed, but not yet applied by the member",
    "rtt": "round-trip time between the leader and the member",
    "requests": "include the requests of this screen",
}


def render_help(_view: ClusterView, _state: UiState) -> RenderableType:
    table = Table.grid(padding=(0, 1))
    table.add_column(no_wrap=True)
    for keys, effect in KEYS.items():
        table.add_row(make_line(keys, style=TITLE), make_paragraph(effect))
    table.add_row()
    for term, meaning in TERMS.items():
        table.add_row(make_line(term, style=LABEL), make_paragraph(meaning))
    return Padding.indent(table, 2)
