"""The page with the members, and the subtrees that have a policy."""

from rich.console import Group, RenderableType

from coord.cli.common.formatting import count, quantity
from coord.cli.common.subtree_rows import list_subtrees
from coord.cli.tui.data.view import ClusterView
from coord.cli.tui.state import UiState
from coord.cli.tui.widgets.cluster import render_diagnosis, render_members, render_subtrees
from coord.cli.tui.widgets.styles import LABEL
from coord.cli.tui.widgets.text import make_line, render_title


def render_members_page(view: ClusterView, _: UiState) -> RenderableType:
    cluster = f"cluster {view.cluster_id}, version {view.version}" if view.cluster_id else ""
    former = [make_line(f"   {address} is not a member's address", style=LABEL) for address in view.former_addresses]
    leases = f"{quantity(view.sessions, 'session')}, {quantity(view.leases, 'fixed-time lease')}"
    znodes = f"{count(view.znodes)} znodes ({count(view.ephemerals)} ephemeral)"
    watches = quantity(view.watches, "watch", "watches")
    return Group(
        render_title("MEMBERS", cluster),
        render_members(view),
        *former,
        render_diagnosis(view),
        make_line(f"   cluster: {leases}", style=LABEL),
        make_line(f"            {znodes}, {watches}", style=LABEL),
        make_line(),
        render_subtrees(*list_subtrees(view.statuses, view.chroot)),
    )
