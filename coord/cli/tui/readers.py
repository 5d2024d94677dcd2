"""List of the members' reader processes."""

from typing import NamedTuple

from coord.cli.common.formatting import duration, rate
from coord.cli.tui.frame import FAILS, Line
from coord.cli.tui.layout import Column, heading, row, widths_of
from coord.cli.tui.model import ClusterView
from coord.cli.tui.styles import LABEL, TROUBLE
from coord_protocol.status import ReaderState, ReaderStatus


class _Row(NamedTuple):
    member: int
    reader: ReaderStatus
    requests: float | None

    @property
    def is_serving(self) -> bool:
        return self.reader.state is ReaderState.SERVING


def state_of(reader: ReaderStatus) -> str:
    """Return the state, with the lag of a lagging reader."""
    return f"{reader.state} {duration(reader.lag_ms / 1000)}" if reader.state is ReaderState.LAGGING else reader.state


def readers(model: ClusterView, width: int, height: int | None) -> list[Line]:
    """Return the lines of the list of reader processes; no lines if no member has readers."""
    rows = [
        _Row(member.status.member, reader, member.reader_requests.get(reader.number))
        for member in model.members
        if member.status is not None
        for reader in member.status.readers
    ]
    if not rows:
        return []
    columns: list[Column[_Row]] = [
        Column("", lambda each, _: " " if each.is_serving else FAILS, 1),
        Column("member", lambda each, _: str(each.member), 6),
        Column("reader", lambda each, _: str(each.reader.number), 6),
        Column("state", lambda each, _: state_of(each.reader), 13),
        Column("pid", lambda each, _: str(each.reader.pid or ""), 7, rank=4, to_right=True),
        Column("applied", lambda each, _: str(each.reader.applied_index), 7, rank=6, to_right=True),
        Column("conns", lambda each, _: str(each.reader.connections), 5, rank=2, to_right=True),
        Column("watches", lambda each, _: str(each.reader.watches), 7, rank=5, to_right=True),
        Column("requests/s", lambda each, _: rate(each.requests), 10, rank=3, to_right=True),
        Column("restarts", lambda each, _: str(each.reader.restarts), 8, rank=1, to_right=True),
    ]
    placed = widths_of(columns, width)
    most = len(rows) if height is None else max(height // 6, 2)
    if len(rows) > most:
        rows.sort(key=lambda each: (each.is_serving, -each.reader.restarts))
    lines = [heading(placed), *(row(placed, each, "" if each.is_serving else TROUBLE) for each in rows[:most])]
    if len(rows) > most:
        lines[-1] = [(f"   … and {len(rows) - most + 1} more readers", LABEL)]
    return lines
