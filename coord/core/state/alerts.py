"""Alerts: warnings for the operator about limits that are reached or will soon be, in the order of the log.

Alerts are not replicated. Each member creates them when it applies an entry, and they do not affect the state.
"""

import msgspec


class SoftQuotaPassed(msgspec.Struct, frozen=True, gc=False):
    """A subtree exceeds the soft limit of its quota. A soft limit does not refuse writes."""

    path: str
    what: str
    """Unit of `used` and `limit`: "znodes" or "bytes"."""
    used: int
    limit: int


class CounterNearOverflow(msgspec.Struct, frozen=True, gc=False):
    """A counter of a znode has used half of the positive range of a Java int. After the last positive number, the
    values become negative."""

    path: str
    what: str
    """The counter that runs out: "versions" or "sequence numbers of its children"."""


class WritesRefused(msgspec.Struct, frozen=True, gc=False):
    """A limit on memory refuses writes. The error that ZooKeeper's clients get does not name the limit, so the
    operator needs this alert."""

    path: str
    """Subtree whose quota limits the memory of paths and ACLs; "/" for the limit of the state."""
    limit: int
    """The limit in bytes."""


class LeasesRefused(msgspec.Struct, frozen=True, gc=False):
    """The memory for fixed-time leases, which all applications share, has no room for a new lease."""

    reason: str
    """The limit and the remedy."""


Alert = SoftQuotaPassed | CounterNearOverflow | WritesRefused | LeasesRefused
