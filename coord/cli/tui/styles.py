"""Text styles of the screen. They can be told apart without colours."""

from typing import Final

from coord.cli.tui.frame import Line, bar
from coord_protocol.extensions import LeaseInfo

TITLE: Final = "bold"
LABEL: Final = "dim"
HEADING: Final = "dim underline"
LEADS: Final = "bold cyan"
TROUBLE: Final = "bold yellow"


def remaining_bar(lease: LeaseInfo, width: int) -> Line:
    """Return a bar for the remaining time of a session or lease.

    Its colour changes from cyan to yellow to magenta, which colour-blind users can tell apart.
    """
    share = min(lease.remaining_ms / lease.ttl_ms, 1.0) if lease.ttl_ms > 0 else 0.0
    style = "cyan" if share > 0.5 else "yellow" if share >= 0.2 else "bold magenta"
    return bar(share, width, style)
