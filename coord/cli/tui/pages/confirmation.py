"""The question before a session or a lease is revoked.

Names and paths come from clients. They are indented on lines of their own, so that they can neither displace nor
imitate the line with the id.
"""

from typing import Final

from rich.console import Group, RenderableType
from rich.padding import Padding

from coord.cli.common.formatting import count
from coord.cli.tui.data.rows import Owner
from coord.cli.tui.data.view import ClusterView
from coord.cli.tui.widgets.names import NameCell
from coord.cli.tui.widgets.styles import LABEL, TROUBLE
from coord.cli.tui.widgets.text import make_line

MAX_LISTED_ZNODES: Final = 100  # more than any screen shows
INDENT: Final = 3


def render_confirmation(view: ClusterView, target: Owner) -> RenderableType:
    """Return the question about `target`. The znodes come from `view`, which may be newer than `target`."""
    lease = target.lease
    lines: list[RenderableType] = [
        make_line(f" revoke {lease.kind} {lease.lease_id:#x}?", style=TROUBLE),
        Padding.indent(NameCell(target.name), INDENT),
    ]
    if lease.application:
        lines.append(make_line(("   app  ", LABEL), lease.application))
    if lease.address:
        lines.append(make_line(("   from ", LABEL), lease.address))

    leases = (owner.lease for row in view.rows for owner in row.owners)
    current = next((other for other in leases if other.lease_id == lease.lease_id), None)
    if current is None:
        reason = "its znodes cannot be listed" if view.why_incomplete else "it has already ended"
        return Group(*lines, make_line(f" {reason}", style=TROUBLE))
    if target.znode and target.znode not in current.znodes:
        lines.append(make_line(" it no longer has the selected znode", style=TROUBLE))
    warning = "its owner is not notified" if lease.kind == "lease" else "its client may not stop at once"
    lines.append(make_line(f" {warning}"))
    lines.append(make_line(f" znodes that will be deleted: {count(current.znode_count)}"))
    lines += [Padding.indent(make_line(znode), INDENT) for znode in current.znodes[:MAX_LISTED_ZNODES]]
    return Group(*lines)
