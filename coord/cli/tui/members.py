"""List of the cluster's members, with one line for each."""

from collections.abc import Callable
from typing import Final

from coord.cli.common.diagnosis import MAX_LAG
from coord.cli.common.formatting import duration, milliseconds, rate
from coord.cli.tui.frame import FAILS, LEADS_MARK, Line, sparkline
from coord.cli.tui.layout import Column, table
from coord.cli.tui.model import ClusterView, MemberView
from coord.cli.tui.styles import LABEL, TROUBLE
from coord.core.status import Role, ServerStatus

SPARK_CELLS: Final = 30


def members(model: ClusterView, width: int, height: int | None) -> list[Line]:
    """Return the lines of the list of members. It takes about a quarter of `height`, or shows all members for None."""
    indexes = [each.status.commit_index for each in model.members if each.status is not None]
    digits = max(7, len(str(max(indexes, default=0))))  # zxids have 16 digits after a restore
    columns: list[Column[MemberView]] = [
        Column("", lambda each: _mark(each, model), 1),
        Column("member", lambda each: "?" if each.number is None else str(each.number), 6),
        Column("role", _state, 16, share=3),
        Column("address", lambda each: each.address, 15, share=1, rank=4),
        Column("term", _status_cell(lambda status, _: status.term), 4, rank=1, to_right=True),
        Column("commit", _status_cell(lambda status, _: status.commit_index), digits, rank=3, to_right=True),
        Column("applied", _status_cell(lambda status, _: status.applied_index), digits, rank=5, to_right=True),
        Column("lag", _status_cell(lambda _, member: member.lag), 6, to_right=True),
        Column("rtt", _status_cell(lambda _, member: milliseconds(member.round_trip_ms)), 7, rank=7, to_right=True),
        Column(
            "write p50", _status_cell(lambda status, _: milliseconds(status.latency.p50_ms)), 9, rank=9, to_right=True
        ),
        Column(
            "write p99", _status_cell(lambda status, _: milliseconds(status.latency.p99_ms)), 9, rank=2, to_right=True
        ),
        Column("disk p50", _status_cell(lambda status, _: milliseconds(status.disk.p50_ms)), 8, rank=11, to_right=True),
        Column("disk p99", _status_cell(lambda status, _: milliseconds(status.disk.p99_ms)), 8, rank=8, to_right=True),
        Column("conns", _status_cell(lambda status, _: status.connections), 5, rank=6, to_right=True),
        Column("watches", _status_cell(lambda status, _: status.watches), 7, rank=10, to_right=True),
        Column("requests/s", _requests, SPARK_CELLS + 7, rank=12, style=LABEL),
    ]
    most = len(model.members) if height is None else max(height // 4, 3)
    lines = table(columns, model.members[:most], width, lambda each: TROUBLE if is_in_trouble(each) else "")
    if len(model.members) > most:
        lines[-1] = [(f"  … and {len(model.members) - most + 1} more members", LABEL)]
    return lines


def is_in_trouble(member: MemberView) -> bool:
    """Return whether a member does not answer, does not follow a leader, is far behind, or cannot use its disk."""
    status = member.status
    if status is None or status.is_disk_full or status.hung_disk_s:
        return True
    return status.role not in (Role.LEADER, Role.FOLLOWER, Role.LEARNER) or member.lag > MAX_LAG


def _mark(member: MemberView, model: ClusterView) -> str:
    return FAILS if is_in_trouble(member) else LEADS_MARK if member.number == model.leader else ""


def _state(member: MemberView) -> str:
    if member.status is not None:
        return member.status.role
    return f"{member.why_silent} {duration(member.silent_seconds)}" if member.silent_seconds else member.why_silent


def _status_cell(value: Callable[[ServerStatus, MemberView], object]) -> Callable[[MemberView], str]:
    """Return a `Column.cell` function that shows `value` for a member that answers, and nothing for other members."""
    return lambda member: "" if member.status is None else str(value(member.status, member))


def _requests(member: MemberView) -> str:
    return f"{rate(member.requests[-1]):<6} {sparkline(member.requests, SPARK_CELLS)}" if member.requests else ""
