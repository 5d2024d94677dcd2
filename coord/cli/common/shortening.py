"""Truncate text and names that come from clients, so that they fit a width on the screen."""

import re
from typing import Final

from rich.cells import cell_len, set_cell_size

from coord_protocol.printable import printable

CUT: Final = "…"


def truncate(text: str, width: int, *, is_name: bool = False) -> str:
    """Shorten the text to at most `width` cells. A name or a path is cut in the middle, and keeps its last words.

    >>> truncate("/services/billing/leader", 16, is_name=True), truncate("nightly report", 8)
    ('/service…/leader', 'nightly…')
    >>> truncate("webhooks-worker-7d9f8b6c5d-x2k4p", 22, is_name=True)
    'webhooks-worker…-x2k4p'
    """
    text = printable(text)
    if cell_len(text) <= width:
        return text
    if width < 2:
        return set_cell_size(text, max(width, 0))
    if not is_name:
        return set_cell_size(text, width - 1).rstrip() + CUT

    tail = _choose_tail(text, width)
    head = set_cell_size(text, width - 1 - cell_len(tail)).rstrip()
    return head + CUT + tail


def _choose_tail(name: str, width: int) -> str:
    """Return the end of `name` that is kept when the name is cut in the middle. It starts at a word if possible."""
    # The beginning of a name says what it is, such as the deployment of a pod. The beginning of a path says less.
    if name.startswith("/"):
        separator_pattern = "/"
        max_tail_width = min(width * 3 // 4, width - 2)
    else:
        separator_pattern = "[-./_]"
        max_tail_width = width // 2

    tail = name[len(name) - max_tail_width :]
    while (excess := cell_len(tail) - max_tail_width) > 0:  # some characters take two cells
        tail = tail[max(excess // 2, 1) :]
    if separator := re.search(separator_pattern, tail):
        tail = tail[separator.start() :]
    return tail
