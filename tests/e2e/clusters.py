"""Helpers for tests of whole clusters."""

from collections.abc import Iterator
from contextlib import contextmanager

from coord.local.cluster import LocalCluster

TEST_TIMEOUT = 20.0  # seconds; reached only by a failing test


@contextmanager
def paused(cluster: LocalCluster, member: int) -> Iterator[None]:
    """Suspend a member's process within the scope, like a virtual machine that is moved, or a process that swaps."""
    cluster.pause(member)
    try:
        yield
    finally:
        cluster.resume(member)
