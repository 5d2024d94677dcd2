"""The members, the subtrees with a policy, and the diagnosis of an outage."""

from collections.abc import Callable, Sequence
from typing import Final

from rich.console import Group, RenderableType
from rich.padding import Padding

from coord.cli.common.formatting import duration, milliseconds, quantity, rate
from coord.cli.common.subtree_rows import SubtreeRow
from coord.cli.tui.data.problems import describe_member_trouble
from coord.cli.tui.data.view import ClusterView, MemberView
from coord.cli.tui.widgets.styles import FAILURE_MARK, LABEL, LEADER_MARK, TROUBLE, TROUBLE_MARK
from coord.cli.tui.widgets.table import MEDIUM, NARROW, USUAL, WIDE, Column, ScrollingTable
from coord.cli.tui.widgets.text import format_sparkline, make_line, make_paragraph
from coord.core.status import ServerStatus

SPARK_WIDTH: Final = 20  # cells


def render_members(view: ClusterView) -> RenderableType:
    """Return a table with a row for each member."""

    def mark(member: MemberView) -> str:
        if describe_member_trouble(member):
            return FAILURE_MARK
        return LEADER_MARK if member.number == view.leader else ""

    # A fixed width never shrinks, so no zxid is cut. After a restore, zxids have 16 digits.
    index_width = max([len("applied"), *(len(str(status.commit_index)) for status in view.statuses)])
    columns: list[Column[MemberView]] = [
        Column("member", lambda member: "?" if member.number is None else str(member.number), width=6),
        Column("role", _describe_role),
        Column("address", lambda member: member.address, min_screen_width=NARROW, is_name=True),
        _status_column("term", lambda status: status.term, USUAL),
        _status_column("commit", lambda status: status.commit_index, USUAL, index_width),
        _status_column("applied", lambda status: status.applied_index, MEDIUM, index_width),
        Column("lag", lambda member: str(member.lag) if member.status else "", justify="right"),
        Column("rtt", lambda member: milliseconds(member.round_trip_ms), min_screen_width=MEDIUM, justify="right"),
        _status_column("write p50", lambda status: milliseconds(status.latency.p50_ms), WIDE),
        _status_column("write p99", lambda status: milliseconds(status.latency.p99_ms), NARROW),
        _status_column("disk p50", lambda status: milliseconds(status.disk.p50_ms), WIDE),
        _status_column("disk p99", lambda status: milliseconds(status.disk.p99_ms), MEDIUM),
        _status_column("conns", lambda status: status.connections, MEDIUM),
        _status_column("watches", lambda status: status.watches, WIDE),
        Column("requests/s", _format_requests, min_screen_width=WIDE, style=LABEL),
        Column("", lambda member: ""),  # takes the spare width, which would move a right-justified column away
    ]
    return ScrollingTable(
        columns,
        view.members,
        row_style=lambda member: TROUBLE if describe_member_trouble(member) else "",
        row_mark=mark,
    )


def _status_column(
    heading: str, value: Callable[[ServerStatus], object], min_screen_width: int, width: int | None = None
) -> Column[MemberView]:
    """Return a column that is empty for the members that do not answer."""

    def cell(member: MemberView) -> str:
        return "" if member.status is None else str(value(member.status))

    return Column(heading, cell, width, min_screen_width, justify="right")


def _describe_role(member: MemberView) -> str:
    if member.status is not None:
        return member.status.role
    if member.silent_seconds:
        return f"{member.why_silent} {duration(member.silent_seconds)}"
    return member.why_silent


def _format_requests(member: MemberView) -> str:
    if not member.requests:
        return ""
    return f"{rate(member.requests[-1]):6} {format_sparkline(member.requests, SPARK_WIDTH)}"


def render_subtrees(subtrees: Sequence[SubtreeRow], omitted: int) -> RenderableType:
    """Return a table of subtrees with a policy; nothing without subtrees. `omitted` further subtrees exist."""
    if not subtrees:
        return Group()
    columns: list[Column[SubtreeRow]] = [
        Column("subtree", lambda subtree: subtree.path, is_name=True),
        Column("policy", lambda subtree: subtree.policy, min_screen_width=USUAL),
        Column("state", lambda subtree: subtree.state, width=20),
    ]
    table = ScrollingTable(
        columns,
        sorted(subtrees, key=lambda subtree: not subtree.state),  # the last rows may not fit
        row_style=lambda subtree: TROUBLE if subtree.has_trouble else "",
        row_mark=lambda subtree: TROUBLE_MARK if subtree.has_trouble else "",
    )
    if not omitted:
        return table
    return Group(table, make_line(f"   … and {quantity(omitted, 'more subtree')} with a policy", style=LABEL))


def render_diagnosis(view: ClusterView) -> RenderableType:
    """Return what is wrong with the cluster, and the remedies; nothing for a healthy cluster."""
    diagnosis = view.diagnosis
    if diagnosis is None:
        return Group()
    paragraphs = [make_paragraph(diagnosis.summary, TROUBLE)]
    paragraphs += [make_paragraph(f"next: {remedy}", TROUBLE) for remedy in diagnosis.remedies]
    if diagnosis.leader is None:
        paragraphs += [make_paragraph(detail) for detail in diagnosis.details]
    return Padding.indent(Group(*paragraphs), 1)
