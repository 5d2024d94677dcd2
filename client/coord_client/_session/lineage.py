"""Detects that the cluster was restored or replaced, so that writes which the client has seen may no longer exist.

A restore, a disaster recovery and a start on empty directories each give the cluster a new id. A disk that was rolled
back keeps the id, but has lower zxids. The session compares both numbers before it uses a connection. If they do not
continue its `Lineage`, the session marks that lineage as lost, expires, and begins a new lineage. A server of another
cluster may simply be in the list by mistake, so the client skips such a server until the session's deadline.

A single server that starts on a copy of its data directory skips a range of zxids, a *gap*, and reports a new id. The
lineage continues under that id if the client has seen no zxid of the gap.

When a lineage is lost, pending requests raise `ExpiredByReset`. Some code retries after that error, or keeps what it
has read while it sends no requests. Such code remembers the `Lineage` in which it has read its data, and sends its
requests within `Lineage.pinned`.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from coord_protocol.errors import ClusterReset, SessionExpired
from coord_protocol.extensions.handshake import ZxidGap

NO_CLUSTER: Final = 0
"""Cluster id of ZooKeeper, which reports none."""

FIRST_POSITION: Final = 1 << 62
"""Lowest position; lower numbers are plain zxids. A position is a zxid plus an offset that depends on the cluster, and
fits into an int64. Another cluster decodes it to a random number, which is almost never one of that cluster's zxids."""

_pins: ContextVar[tuple[tuple[Lineage, str], ...]] = ContextVar("coord_client._session.lineage", default=())
"""The lineages on which the running code relies, each with the path for the error message."""


class ExpiredByReset(SessionExpired, ClusterReset):
    """The end of a session whose cluster was restored or replaced. Pending requests and watches raise it."""


class Lineage:
    """One cluster and its writes, as far as the client has seen them. A restore begins a new lineage."""

    def __init__(self) -> None:
        self.cluster: int | None = None
        """Id of the cluster; None before the first connection."""
        self.zxid = 0
        """Highest zxid that the client has seen, in any session."""
        self._gaps: tuple[ZxidGap, ...] = ()
        self.lost_because: str | None = None
        """Description of the change; None while the servers continue this lineage."""

    @property
    def is_lost(self) -> bool:
        return self.lost_because is not None

    def cross_gaps(self, cluster: int, gaps: tuple[ZxidGap, ...]) -> None:
        """Take a server's id and gaps, if the server has all writes of this lineage."""
        is_before_gap = any(gap.cluster == self.cluster and self.zxid <= gap.after for gap in gaps)
        if is_before_gap:
            self.cluster = cluster
        if self.cluster in (None, cluster):
            self._gaps = gaps

    def find_contradiction(self, cluster: int, zxid: int | None) -> str | None:
        """Return why a server does not continue this lineage, or None. `zxid` is None if the server may lag behind."""
        if self.cluster not in (None, cluster):
            return "it has another id, as after a restore, a recovery or a start without data"
        if zxid is not None and zxid < self.zxid:
            return f"it has lost data, and has gone back from zxid {self.zxid} to {zxid}"
        return None

    def raise_if_lost(self, path: str) -> None:
        """Raise `ClusterReset` if this lineage is lost."""
        if self.is_lost:
            raise ClusterReset(f"{path}: {self.lost_because}")

    @contextmanager
    def pinned(self, path: str) -> Iterator[None]:
        """Let each request of the block, and of its tasks, raise `ClusterReset` once this lineage is lost."""
        before = _pins.get()
        _pins.set((*before, (self, path)))
        try:
            yield
        finally:
            _pins.set(before)

    def position(self, zxid: int) -> int:
        """Return a number that stands for `zxid` only in this cluster."""
        if not self.cluster:  # ZooKeeper, or no connection yet
            return zxid
        return _first_position_of(self.cluster) + zxid

    def to_zxid(self, position: int) -> int:
        """Return the zxid for a position or a plain zxid. One of another cluster, or in a gap, is out of range."""
        if position < FIRST_POSITION:
            return -1 if self.is_skipped(position) else position
        for gap in self._gaps:
            earlier_zxid = position - _first_position_of(gap.cluster)
            if 0 <= earlier_zxid < gap.before:
                return earlier_zxid if earlier_zxid <= gap.after else -1

        zxid = position - self.position(0)
        return -1 if self.is_skipped(zxid) else zxid

    def is_skipped(self, zxid: int) -> bool:
        return any(gap.after < zxid < gap.before for gap in self._gaps)


def _first_position_of(cluster: int) -> int:
    return FIRST_POSITION + cluster % (FIRST_POSITION // 2)


def require_pinned_lineages() -> None:
    """Raise `ClusterReset` if the running code relies on a lost lineage."""
    for lineage, path in _pins.get():
        lineage.raise_if_lost(path)
