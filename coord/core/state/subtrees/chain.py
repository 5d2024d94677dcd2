"""Read leases in the replicated state. Their holders form the chain (`coord.core.features.chain`).

A member asks for its lease with a command, and asks again when it has applied and stored that command, so the time
between two requests of a member measures how far the member lags. If that time is longer than the lease, the request is
refused. A member that falls behind thus leaves the chain like a dead one, and returns when it has caught up.

Leases expire by the lease clock, like sessions. The lease clock does not advance while there is no leader.
"""

from collections.abc import Iterable
from typing import Annotated, Final, NamedTuple

import msgspec

from coord.core.state.log.command_bodies import Int64, MemberStatement

START_MS: Final = 1000
"""Time in ms for which a new chain waits for members that have not asked for a lease yet. Changing it needs a new
feature level."""

MAX_DURATION_MS: Final = 60_000
"""Longest read lease that the log allows, in ms. If a holder dies, chain writes wait until its lease has expired."""


class LeaseRequest(MemberStatement, frozen=True, tag=41):
    """A member's request to grant or renew its read lease."""

    last_index: Int64
    """Index up to which the member has applied and stored the log."""

    previous_ms: Int64
    """Lease clock at the member's previous request; 0 for the first request of a process. A member whose previous
    request is older than a lease lasts is too slow for the chain, and is refused: it would delay each chain write."""

    duration_ms: Annotated[int, msgspec.Meta(ge=0, le=MAX_DURATION_MS)]
    """Time for which the cluster must honour the lease, from the lease clock at which it applies the request."""


class ReadLease(NamedTuple):
    """A member's permission to answer reads of chain subtrees from its own state."""

    deadline_ms: int
    """Lease clock after which the holder no longer uses the lease."""

    last_index: int
    """`LeaseRequest.last_index` of the holder's latest request. Other members use this index if the holder's own
    reports are lost."""


class Chain(msgspec.Struct, array_like=True):
    """The replicated state of chain replication: the members that hold a read lease."""

    version: int = 0
    """Increases with each change of the holders."""

    leases: dict[int, ReadLease] = {}
    """Leases by their holder, in the order in which the holders joined."""

    is_started: bool = False
    """Whether the cluster has a chain subtree. Members renew their leases only while this is true."""

    def start(self, members: Iterable[int], clock_ms: int) -> None:
        """Make all members holders for a short time, because the cluster has got its first chain subtree.

        A member answers reads as plain reads until it has applied the policy, so the command that sets the policy, and
        the writes after it, must wait for members that cannot have asked for a lease yet.
        """
        for member in members:
            deadline_ms, last_index = self.leases.get(member, ReadLease(0, 0))
            self.leases[member] = ReadLease(max(deadline_ms, clock_ms + START_MS), last_index)
        self.version += 1

    def renew(self, request: LeaseRequest, clock_ms: int) -> bool:
        """Remove the expired leases, and grant or extend the member's lease. Return False if the member is too slow.

        >>> chain = Chain()
        >>> chain.renew(LeaseRequest(1, 7, previous_ms=4900, duration_ms=1000), clock_ms=5000)
        True
        >>> chain.renew(LeaseRequest(2, 3, previous_ms=1000, duration_ms=1000), clock_ms=5100)
        False
        >>> chain.leases
        {1: ReadLease(deadline_ms=6000, last_index=7)}
        """
        expired = [member for member, lease in self.leases.items() if lease.deadline_ms < clock_ms]
        for member in expired:
            del self.leases[member]
        self.version += len(expired)

        if clock_ms - request.previous_ms > request.duration_ms:
            return False

        deadline_ms = clock_ms + request.duration_ms
        if request.member in self.leases:
            # The member may have been restarted with shorter timeouts.
            deadline_ms = max(deadline_ms, self.leases[request.member].deadline_ms)
        else:
            self.version += 1
        self.leases[request.member] = ReadLease(deadline_ms, request.last_index)
        assert all(lease.deadline_ms >= clock_ms for lease in self.leases.values()), "expired leases are removed"
        return True

    def copy(self) -> Chain:
        return Chain(self.version, dict(self.leases), self.is_started)

    def order(self, leader: int | None) -> list[int]:
        """Return the holders from the head to the tail.

        >>> Chain(3, dict.fromkeys((3, 1, 2), ReadLease(0, 0))).order(leader=1)
        [1, 3, 2]
        """
        return sorted(self.leases, key=lambda member: member != leader)
