"""Text styles of the screen. Only trouble has a loud colour, and a word or a mark always accompanies the colour."""

from typing import Final

TITLE: Final = "bold"
LABEL: Final = "dim"
HEADING: Final = "dim underline"
LEADS: Final = "cyan"
TROUBLE: Final = "yellow"
URGENT: Final = "bold red"
"""Style of a holder that is about to expire."""
