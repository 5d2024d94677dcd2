"""Checks that work under locks gets done: a free lock is granted, and a holder survives the failure of one server.

Both rules use only what the callers see. A lock counts as free when no caller works under it, whatever znodes the
servers have. A run has at most one fault, because the guarantees are not made for overlapping faults.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import Final

from coord.testing.sim.cluster import SimulatedCluster
from coord.testing.sim.violation import Violation
from coord_client._grants.grant import CLEANUP_AFTER_LOSS
from coord_client._session.options import DEFAULT_DRIFT
from tests.sim.faults.kinds import Fault, SlowDisk

FREE_LOCK_IS_GRANTED: Final = "a free lock is granted"
HOLDER_KEEPS_ITS_LOCK: Final = "one failed server or a short outage costs no lock"

CHECK_INTERVAL: Final = 0.02

HAND_OFF_SECONDS: Final = 0.1
HAND_OFF_ROUND_TRIPS: Final = 10
"""Limit for a release or a grant: time for the servers, plus round trips of a client, which may be changing servers."""

RECOVERY_SECONDS: Final = 3.0
"""Time for the clients' backoff after a fault. They also get one session timeout to leave a silent server."""


def survivable_outage(session_timeout: float, margin: float = 0.0, drift: float = DEFAULT_DRIFT) -> float:
    """Return the seconds of an outage that a lock survives according to `coord/docs/concepts/locks.md`.

    >>> [survivable_outage(timeout) for timeout in (2, 3, 10, 40)]
    [0.7, 1.2, 4.7, 19.7]
    """
    extra_drift = max(0.0, drift - DEFAULT_DRIFT) * session_timeout
    return session_timeout / 2 - 0.3 - margin - extra_drift


@dataclass(slots=True)
class LockUsage:
    """The callers of one lock."""

    permits: int
    """Number of holders with which the lock is fully used. It is 1 for a read/write lock."""

    waiters: int = 0
    holders: int = 0

    used_at: float = -inf
    """Latest time at which a holder began its work, or ended its work or its cleanup."""

    wanted_at: float = inf
    """First time since `used_at` at which a caller wanted the lock while it was certainly free. Some caller must then
    get the lock, even if that first caller has a timeout of 0."""


class Liveness:
    """Checks the rules of this module. Create it when the cluster has a leader, and call `check` regularly."""

    def __init__(self, cluster: SimulatedCluster, faults: Sequence[Fault], session_timeout: float) -> None:
        assert len(faults) <= 1, "the rules do not apply to overlapping faults"
        self.locks: dict[str, LockUsage] = {}
        self.hand_off_time = HAND_OFF_SECONDS + HAND_OFF_ROUND_TRIPS * 2 * cluster.profile.client_delay
        self.fault_at = faults[0].at if faults else -inf
        self._stall_ends_at = _end_of_stall(faults)
        self._cluster = cluster
        self._timeline = cluster.environment.timeline
        self._session_timeout = session_timeout
        self._leader = cluster.leader()
        self._outage = 0.0
        """Seconds from the fault to the latest election; 0 if the leader has not changed."""
        self._losses: list[tuple[str, float]] = []
        """Description of each lost lock, and the outage that it had to survive."""

    @property
    def recovered_at(self) -> float:
        """Time at which all clients have recovered from the fault. It grows while the cluster has no leader."""
        reconnected_at = self.fault_at + self._outage + self._session_timeout
        # A follower with a stalled disk serves until the leader stops sending it entries, which can be at any time.
        return max(reconnected_at, self._stall_ends_at) + RECOVERY_SECONDS

    def begin_wait(self, path: str) -> None:
        self.locks[path].waiters += 1
        self._check_lock(path)

    def end_wait(self, path: str) -> None:
        self.locks[path].waiters -= 1

    def begin_work(self, path: str) -> None:
        usage = self.locks[path]
        usage.holders += 1
        usage.used_at = max(usage.used_at, self._timeline.now)
        usage.wanted_at = inf

    def end_work(self, path: str) -> None:
        usage = self.locks[path]
        usage.holders -= 1
        usage.used_at = max(usage.used_at, self._timeline.now)

    def allow_cleanup(self, path: str, margin: float) -> None:
        """Give a lost lock that its holder does not release the documented cleanup time."""
        usage = self.locks[path]
        usage.used_at = max(usage.used_at, self._timeline.now + max(margin, CLEANUP_AFTER_LOSS))

    def on_lost(self, description: str, margin: float, drift: float) -> None:
        """Record a loss. `check_losses` judges it when the length of the outage is known."""
        description += f" (at {self._timeline.now:.2f} s, margin {margin:.2f} s, drift {drift:.2f})"
        if not self._is_recovering():
            raise Violation(HOLDER_KEEPS_ITS_LOCK, f"{description} without a recent fault")
        self._losses.append((description, survivable_outage(self._session_timeout, margin, drift)))

    def check(self) -> None:
        """Check that no caller has wanted a free lock for too long."""
        leader = self._cluster.leader()
        has_changed = leader is None or leader is not self._leader
        if has_changed and self._is_recovering():
            self._outage = self._timeline.now - self.fault_at
        self._leader = leader

        for path in self.locks:
            self._check_lock(path)

    def check_losses(self) -> None:
        """Check that a long outage explains each loss. The election after a leader's failure counts as an outage."""
        for description, survivable in self._losses:
            if self._outage == 0 or self._outage <= survivable:
                times = f"an outage of {self._outage:.2f} s and a session timeout of {self._session_timeout:.2f} s"
                raise Violation(HOLDER_KEEPS_ITS_LOCK, f"{description} with {times}")

    def _is_recovering(self) -> bool:
        return self.fault_at <= self._timeline.now < self.recovered_at

    def _check_lock(self, path: str) -> None:
        usage = self.locks[path]
        now = self._timeline.now
        if self._is_recovering():
            usage.wanted_at = inf
            return

        is_free = usage.holders < usage.permits and now > usage.used_at + self.hand_off_time
        if is_free and usage.waiters:
            usage.wanted_at = min(usage.wanted_at, now)
        if now > usage.wanted_at + self.hand_off_time:
            raise Violation(FREE_LOCK_IS_GRANTED, f"{path} is still free at {now:.2f} s: {usage}")


def _end_of_stall(faults: Sequence[Fault]) -> float:
    """Return the latest time at which a slow sync ends, or -inf. A sync takes up to 1.5 times its mean."""
    ends = [fault.at + fault.lasts + 1.5 * fault.seconds for fault in faults if isinstance(fault, SlowDisk)]
    return max(ends, default=-inf)
