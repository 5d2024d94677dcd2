"""The colours and marks of the screen. Only trouble has a loud colour, and a word or a mark always accompanies it.

The colours are the terminal's own. Text must be legible on dark and on light backgrounds: yellow, cyan and green are
too pale on white, and plain blue and red are too dark on black.
"""

from typing import Final

TITLE: Final = "bold"
LABEL: Final = "dim"
HEADING: Final = "dim underline"
SELECTED: Final = "reverse"
LEADER: Final = "bright_blue"
LEASE: Final = "magenta"
LOCK: Final = "green"  # only for bars
TROUBLE: Final = "bright_red"
URGENT: Final = "bold bright_red"
RECOVERY: Final = "bright_blue"

SELECTED_MARK: Final = "▶"
TROUBLE_MARK: Final = "!"
FAILURE_MARK: Final = "✗"
RECOVERY_MARK: Final = "✓"
LEADER_MARK: Final = "★"
