"""The ranges of zxids that a single server has skipped, because it started on a copy of its data directory.

The original may have used the zxids of such a *gap*, for writes that the copy lacks. Clients must notice that loss,
but they only compare the cluster's id and its last zxid. After each gap, the handshake therefore reports another id. It
also lists the gaps, so that a client that has seen nothing of a gap can continue.
"""

from hashlib import sha256
from itertools import count
from typing import Final, NamedTuple

from coord.core.state.log.command_bodies import Int64

MAX_GAPS: Final = 16
"""Number of gaps that are kept. Clients refuse the positions from before an older gap."""

_POSITION_OFFSETS: Final = 1 << 61
"""A client adds the id, modulo this number, to a zxid to form a position."""

_MIN_OFFSET_DISTANCE: Final = 1 << 54
"""Distance that keeps the positions of two ids apart. Zxids stay below this number for five centuries."""


class Gap(NamedTuple):
    """The zxids between `after` and `before`, both exclusive, and the ids that clients get around them."""

    after: Int64
    before: Int64
    old_id: Int64
    new_id: Int64


Gaps = tuple[Gap, ...]
"""The gaps, the oldest first."""


def is_skipped(gaps: Gaps, zxid: int) -> bool:
    return any(gap.after < zxid < gap.before for gap in gaps)


def id_for_clients(gaps: Gaps, cluster: int) -> int:
    """Return the id that the handshake reports for the cluster with the id `cluster`."""
    return gaps[-1].new_id if gaps else cluster


def add_gap(gaps: Gaps, cluster: int, after: int, before: int) -> Gaps:
    """Return `gaps` with one more gap. Its new id depends on `before`, so each use of one copy gets another id."""
    old_id = id_for_clients(gaps, cluster)
    used_ids = [old_id, *(gap.old_id for gap in gaps)]
    for attempt in count():
        digest = sha256(f"{old_id} {before} {attempt}".encode()).digest()
        new_id = int.from_bytes(digest[:8]) >> 1 | 1  # 63 bits, and never 0
        distances = [abs(new_id % _POSITION_OFFSETS - used % _POSITION_OFFSETS) for used in used_ids]
        if min(distances) >= _MIN_OFFSET_DISTANCE:
            break
    return (*gaps, Gap(after, before, old_id, new_id))[-MAX_GAPS:]
