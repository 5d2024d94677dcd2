"""The past holders of a lock: a chart with a lane for each holder, above a table of the tenures.

The chart shows the period of the visible tenures. It therefore moves into the past when the user scrolls, and a lock
that changes hands each second is as readable as a nightly job.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, tzinfo
from typing import Final, NamedTuple

from rich.console import Console, ConsoleOptions, RenderableType, RenderResult
from rich.layout import Layout
from rich.padding import Padding
from rich.table import Table

from coord.admin import Tenure
from coord.cli.common.client_names import format_client
from coord.cli.common.formatting import duration
from coord.cli.common.znode_documents import to_epoch_ms
from coord.cli.tui.data.events import describe_end
from coord.cli.tui.data.view import HistoryGap
from coord.cli.tui.widgets.docked import stack
from coord.cli.tui.widgets.names import NameCell
from coord.cli.tui.widgets.styles import FAILURE_MARK, LABEL, LEADER, TROUBLE
from coord.cli.tui.widgets.table import MEDIUM, NARROW, USUAL, Column, ScrollingTable
from coord.cli.tui.widgets.text import make_line
from coord.cli.tui.widgets.times import format_clock

HELD: Final = "━"
FREE: Final = "·"
UNKNOWN: Final = "?"
MARK_STYLES: Final = {HELD: LEADER, FREE: LABEL, UNKNOWN: TROUBLE, FAILURE_MARK: TROUBLE}

MIN_HEIGHT_FOR_CHART: Final = 5  # lines
MAX_LABEL_WIDTH: Final = 24  # cells


class Period(NamedTuple):
    """The time that the chart shows."""

    first_ms: int
    last_ms: int

    def find_cell(self, at_ms: int, width: int) -> int:
        """Return the cell of a lane that shows a time."""
        cell = (at_ms - self.first_ms) * width // max(self.last_ms - self.first_ms, 1)
        return min(max(cell, 0), width - 1)


@dataclass(frozen=True, slots=True)
class Lane:
    """One line of the chart."""

    tenures: Sequence[Tenure]
    period: Period
    gap: HistoryGap | None

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        width = options.max_width
        cells = [FREE] * width
        if self.gap is not None:
            unknown = self.period.find_cell(self.gap.at_ms, width)
            cells[:unknown] = UNKNOWN * unknown

        for tenure in sorted(self.tenures, key=_has_ended_badly):  # no other tenure may cover a loss
            begin = 0 if tenure.since is None else self.period.find_cell(to_epoch_ms(tenure.since), width)
            end = width
            if tenure.until is not None and to_epoch_ms(tenure.until) < self.period.last_ms:
                end = max(self.period.find_cell(to_epoch_ms(tenure.until), width), begin + 1)
            cells[begin:end] = HELD * (end - begin)
            if tenure.since is None:
                cells[0] = UNKNOWN
            if _has_ended_badly(tenure):
                cells[end - 1] = FAILURE_MARK
        yield make_line(*((mark, MARK_STYLES[mark]) for mark in cells))


@dataclass(frozen=True, slots=True)
class TenureTimeline:
    """The chart and the table for the tenures around the selected one."""

    tenures: Sequence[Tenure]
    """The newest tenure comes first."""

    selected: int | None
    gap: HistoryGap | None
    now_ms: int
    zone: tzinfo | None

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        table = ScrollingTable(
            self._make_columns(),
            self.tenures,
            self.selected,
            row_style=lambda tenure: TROUBLE if _has_ended_badly(tenure) else "",
        )
        height = options.height
        if height is None or height < MIN_HEIGHT_FOR_CHART:
            yield from console.render(table, options)
            return

        lanes = min(len({name_holder(tenure) for tenure in self.tenures}), height // 3)
        chart_height = lanes + 1  # with the axis
        visible = [self.tenures[position] for position in table.find_visible(height - chart_height)]
        layout = stack(Layout(self.render_chart(visible, lanes), size=chart_height), Layout(table))
        yield from console.render(layout, options)

    def _make_columns(self) -> list[Column[Tenure]]:
        return [
            Column("holder", lambda tenure: f"{name_holder(tenure)} {tenure.part}".rstrip(), is_name=True),
            Column("token", lambda tenure: str(tenure.token), min_screen_width=MEDIUM, justify="right"),
            Column("from", lambda tenure: self._format_time(tenure.since, UNKNOWN), min_screen_width=NARROW),
            Column("until", lambda tenure: self._format_time(tenure.until, "now"), min_screen_width=MEDIUM),
            Column("waited", _format_wait, width=6, min_screen_width=USUAL, justify="right"),
            Column("held", self._format_hold, width=6, justify="right"),
            Column("end", describe_end, width=15),
        ]

    def _format_time(self, time: datetime | None, default: str) -> str:
        return default if time is None else format_clock(to_epoch_ms(time), self.now_ms, self.zone)

    def _format_hold(self, tenure: Tenure) -> str:
        if tenure.since is None:
            return UNKNOWN
        return duration(max(self._end_ms(tenure) - to_epoch_ms(tenure.since), 0) / 1000)

    def _end_ms(self, tenure: Tenure) -> int:
        return self.now_ms if tenure.until is None else to_epoch_ms(tenure.until)

    def _find_period(self, tenures: Sequence[Tenure]) -> Period:
        times = [self._end_ms(tenure) for tenure in tenures]
        times += [to_epoch_ms(tenure.since) for tenure in tenures if tenure.since is not None]
        first_ms = min(times)
        last_ms = max(times)
        if any(tenure.since is None for tenure in tenures):  # leave room for a tenure that is older than the history
            first_ms -= max((last_ms - first_ms) // 10, 1000)
        return Period(first_ms, last_ms)

    def render_chart(self, tenures: Sequence[Tenure], max_lanes: int) -> RenderableType:
        """Return only the chart for these tenures, with an axis below its lanes."""
        period = self._find_period(tenures)
        lanes = _assign_lanes(tenures, max_lanes)
        chart = Table.grid(padding=(0, 1), expand=True)
        chart.add_column(max_width=MAX_LABEL_WIDTH)
        chart.add_column(ratio=1)
        for label, lane_tenures in lanes.items():
            chart.add_row(NameCell(label, frozenset(lanes)), Lane(lane_tenures, period, self.gap))

        length = duration((period.last_ms - period.first_ms) / 1000)
        start = f"{format_clock(period.first_ms, self.now_ms, self.zone)} + {length}"
        is_current = any(tenure.until is None for tenure in tenures)
        end = "now" if is_current else format_clock(period.last_ms, self.now_ms, self.zone)
        axis = Table.grid(expand=True)
        axis.add_column()
        axis.add_column(justify="right")
        axis.add_row(make_line(start), make_line(end), style=LABEL)
        chart.add_row("", axis)
        return Padding(chart, (0, 1, 0, 3))


def _assign_lanes(tenures: Sequence[Tenure], max_lanes: int) -> dict[str, list[Tenure]]:
    """Return the tenures by the label of their lane. If there are too many holders, the last lane has all the rest."""
    by_name: defaultdict[str, list[Tenure]] = defaultdict(list)
    for tenure in tenures:
        by_name[name_holder(tenure)].append(tenure)
    if len(by_name) <= max_lanes:
        return dict(sorted(by_name.items()))

    names = list(by_name)
    lanes = {name: by_name[name] for name in sorted(names[: max_lanes - 1])}
    others = names[max_lanes - 1 :]
    lanes[f"{len(others)} others"] = [tenure for name in others for tenure in by_name[name]]
    return lanes


def _has_ended_badly(tenure: Tenure) -> bool:
    return tenure.is_loss or bool(tenure.failure)


def _format_wait(tenure: Tenure) -> str:
    if tenure.since is None:
        return UNKNOWN
    return duration(max((tenure.since - tenure.joined).total_seconds(), 0))


def name_holder(tenure: Tenure) -> str:
    """Return the name of a past holder."""
    return format_client(tenure.owner, tenure.name)
