"""The colours and marks of the screen. Only trouble has a loud colour, and a word or a mark always accompanies it.

The colours are the terminal's own, so they suit dark and light themes.
"""

from typing import Final

TITLE: Final = "bold"
LABEL: Final = "dim"
HEADING: Final = "dim underline"
SELECTED: Final = "reverse"
LEADER: Final = "cyan"
LEASE: Final = "magenta"
LOCK: Final = "green"
TROUBLE: Final = "yellow"
URGENT: Final = "bold red"

SELECTED_MARK: Final = "▶"
TROUBLE_MARK: Final = "!"
FAILURE_MARK: Final = "✗"
LEADER_MARK: Final = "★"
