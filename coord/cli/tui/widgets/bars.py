"""Bars that show a share, such as the time that is left of a lease."""

import math
from dataclasses import dataclass
from typing import Final

from rich.console import Console, ConsoleOptions, RenderResult
from rich.progress_bar import ProgressBar
from rich.segment import Segment

from coord.cli.tui.data.rows import Owner
from coord.cli.tui.widgets.styles import LABEL
from coord.cli.tui.widgets.times import format_remaining

TIME_WIDTH: Final = 7  # cells after a time bar


@dataclass(frozen=True, slots=True)
class Bar:
    """A bar that is followed by a short text. Together they fill the available width."""

    share: float
    """Filled part of the bar, from 0 to 1."""

    text: str
    style: str
    track_style: str = LABEL

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        bar_width = max(options.max_width - len(self.text), 0)
        half_cells = math.ceil(2 * self.share * bar_width)
        cells = math.ceil(half_cells / 2)
        if cells:
            yield ProgressBar(2 * cells, half_cells, cells, complete_style=self.style, finished_style=self.style)

        # rich's own track differs from the bar only in colour, and looks like the full part on a light background.
        track = "." if options.ascii_only else "·"
        yield Segment(track * (bar_width - cells), console.get_style(self.track_style))
        yield Segment(self.text)


def make_time_bar(holder: Owner, style: str, track_style: str = LABEL) -> Bar:
    """Return a bar with the share of a holder's TTL that is left, followed by the remaining time."""
    lease = holder.lease
    share = min(lease.remaining_ms / max(lease.ttl_ms, 1), 1)
    return Bar(share, format_remaining(holder).rjust(TIME_WIDTH), style, track_style)
