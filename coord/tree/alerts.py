"""Warnings for the operator about limits that cause errors, or soon will. They are reported in the order of the log.

Alerts are not replicated. Each member creates them when it applies an entry, and they do not affect the state.
"""

import msgspec


class SoftQuotaPassed(msgspec.Struct, frozen=True, gc=False):
    """A subtree exceeds the soft limit of its quota. Nothing is refused because of this."""

    path: str
    what: str
    """"znodes" or "bytes"."""
    used: int
    limit: int


class RunningOut(msgspec.Struct, frozen=True, gc=False):
    """A znode has used half of the positive range of a Java int. After the last positive number, the values become
    negative."""

    path: str
    what: str
    """"versions" or "sequence numbers of its children"."""


class WritesRefused(msgspec.Struct, frozen=True, gc=False):
    """A limit on memory refuses writes. The client's error cannot tell which limit it is."""

    path: str
    """Subtree whose quota limits the memory of paths and ACLs; "/" for the limit of the state."""
    limit: int
    """The limit in bytes."""


Alert = SoftQuotaPassed | RunningOut | WritesRefused
