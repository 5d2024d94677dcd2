"""The question before a session or a lease is revoked.

Names and paths come from clients. They are indented on lines of their own, so that they can neither displace nor
imitate the line with the id.
"""

from coord.cli.common.formatting import count
from coord.cli.common.shortening import CUT, shortened
from coord.cli.tui.frame import Line
from coord.cli.tui.holdings import QueuedZnode
from coord.cli.tui.model import ClusterView
from coord.cli.tui.styles import LABEL, TROUBLE


def question(model: ClusterView, target: QueuedZnode, width: int, room: int) -> list[Line]:
    """Return at most `room` lines that ask whether to end the session or lease of `target`.

    The listed znodes are taken from `model`, which may be newer than `target`.
    """
    lease = target.lease
    leases = (each.lease for holding in model.holdings for each in holding.contenders)
    current = next((each for each in leases if each.lease_id == lease.lease_id), None)
    lines: list[Line] = [
        [(f" revoke {lease.kind} {lease.lease_id:#x}?", TROUBLE)],
        [("   name ", LABEL), (shortened(target.name, width - 8, is_name=True), "")],
    ]
    if lease.application:
        lines.append([("   app  ", LABEL), (lease.application, "")])
    if lease.address:
        lines.append([("   from ", LABEL), (lease.address, "")])
    if current is None:
        return [*lines, [(" it has already ended", TROUBLE)]][:room]
    znodes = current.znodes
    if target.znode and target.znode not in znodes:
        lines.append([(" it no longer has the selected znode", TROUBLE)])
    lines.append([(" its client may not stop at once", "")])
    lines.append([(f" znodes that will be deleted: {count(current.znode_count)}", "")])
    fitting = max(room - len(lines), 1)
    lines += [[("   " + shortened(znode, width - 3), "")] for znode in znodes[:fitting]]
    if (more := current.znode_count - len(znodes[:fitting])) > 0:  # also those that ACLs or the chroot hide
        if len(znodes) >= fitting:
            lines.pop()
            more += 1
        lines.append([(f"   {CUT} and {count(more)} more", LABEL)])
    return lines[:room]
