"""The end of a delay in the cluster's time. The state has it only by the lease clock, which no other cluster shares.

Two exports of the same queue should be equal, but the offset between the two clocks varies by a millisecond from one
entry batch to the next, and grows while the cluster has no leader. An item that got its delay together with its data
has that moment by both clocks, in `mtime_ms` and `renewed_ms`, so its time never changes. Other delays, such as that of
a retry, use the present offset.
"""

from typing import Final

from coord.core.state.sessions.leases import NEVER_MS
from coord.core.state.znodes.znode import Znode

OFFSET_STEP_MS: Final = 1000
"""Step to which the present offset between the two clocks is rounded up."""


def find_due_time(znode: Znode, clock_ms: int, time_ms: int, jump_zxid: int) -> int:
    """Return the cluster's time at which a delayed item is due, or 0 if the znode is not delayed.

    `clock_ms` is the lease clock at the cluster's time `time_ms`. Times up to `jump_zxid` came from a wrong clock.
    """
    if not clock_ms < znode.due_ms < NEVER_MS:
        return 0

    was_never_claimed = znode.pzxid == znode.czxid
    if znode.renewed_ms and not znode.expiry and was_never_claimed and znode.mzxid > jump_zxid:
        delay_ms = znode.due_ms - znode.renewed_ms - 1  # `due_ms` has an extra millisecond, as the clock is rounded
        return znode.mtime_ms + delay_ms

    offset_ms = time_ms - clock_ms
    return znode.due_ms + offset_ms + -offset_ms % OFFSET_STEP_MS
