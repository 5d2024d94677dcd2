"""The two lines at the top of every page: the cluster's leader and time, and its activity."""

from dataclasses import dataclass
from typing import Final

from rich.console import Console, ConsoleOptions, RenderResult
from rich.table import Table
from rich.text import Text

from coord.cli.common.formatting import count, duration, milliseconds, rate
from coord.cli.tui.data.view import ClusterView
from coord.cli.tui.state import UiState
from coord.cli.tui.widgets.styles import FAILURE_MARK, LABEL, LEADER, LEADER_MARK, SELECTED, TITLE, TROUBLE
from coord.cli.tui.widgets.table import MEDIUM, NARROW, USUAL, WIDE
from coord.cli.tui.widgets.text import format_sparkline, make_line
from coord.cli.tui.widgets.times import format_clock

SPARK_WIDTH: Final = 10  # cells


@dataclass(frozen=True, slots=True)
class Header:
    view: ClusterView
    state: UiState

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        is_narrow = options.max_width <= NARROW
        left = make_line((" coord top   ", TITLE))
        left.append_text(self._render_leadership(is_narrow=is_narrow))
        if self.view.chroot:
            left.append_text(make_line(("  root ", LABEL), self.view.chroot))

        right = make_line()
        if self.state.is_paused:
            right.append(" PAUSED ", SELECTED)
        if self.view.wall_ms and not is_narrow:
            second_ms = self.view.wall_ms - self.view.wall_ms % 1000
            right.append(" " + format_clock(second_ms, second_ms, self.state.zone).replace(".000", ""))

        title = Table.grid(expand=True)
        title.add_column(ratio=1)
        title.add_column(justify="right")
        title.add_row(left, right)
        yield title
        yield self._render_activity(options.max_width)

    def _render_leadership(self, *, is_narrow: bool) -> Text:
        view = self.view
        if not view.members:
            return make_line(("asking for the cluster", LABEL))
        if not view.answering_count:
            silence = duration(view.silent_seconds)
            text = f"no answer {silence}" if is_narrow else f"no server answers for {silence}; retrying"
            return make_line((f"{FAILURE_MARK} {text}", TROUBLE))

        if view.leader is None:
            problem = "no leader" if view.diagnosis is None else view.diagnosis.headline
            line = make_line((f"{FAILURE_MARK} {problem}", TROUBLE))
        elif is_narrow:
            line = make_line((f"{LEADER_MARK} {view.leader} leads", LEADER))
        else:
            line = make_line((f"{LEADER_MARK} member {view.leader} leads", LEADER), f" term {view.term}")

        total = len(view.members)
        answering = f"{view.answering_count}/{total}" if is_narrow else f"{view.answering_count} of {total} answer"
        line.append(f"  {answering}", TROUBLE if view.answering_count < total else "")
        return line

    def _render_activity(self, width: int) -> Text:
        view = self.view
        # Values that change each second have a minimum width, so that the following labels stay in place.
        figures = {"locks/s": f"{rate(view.locks_per_second):4}"}
        if width >= NARROW:
            figures["timeouts/min"] = f"{rate(view.timeouts_per_minute):4}"
        if width >= MEDIUM:
            figures["refusals/min"] = f"{rate(view.refusals_per_minute):4}"
        if width >= USUAL:
            latencies = [latency for latency in view.latency_ms if latency is not None]
            figures["requests/s"] = f"{rate(view.requests[-1] if view.requests else None):5}"
            figures["write"] = f"{milliseconds(latencies[-1] if latencies else None):7}"
        if width >= WIDE:
            figures["requests/s"] += " " + format_sparkline(view.requests, SPARK_WIDTH)
            figures["write"] += " " + format_sparkline(view.latency_ms, SPARK_WIDTH)
        if width >= MEDIUM:
            figures["sessions"] = count(view.sessions)
        if width >= WIDE:
            figures["znodes"] = count(view.znodes)

        line = make_line((" cluster:", LABEL))
        for label, value in figures.items():
            line.append(f" {label} ", LABEL)
            line.append(f"{value} ")
        line.rstrip()
        return line
