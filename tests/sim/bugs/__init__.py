"""Bugs that tests put into the real classes. Most of them have occurred in widely used systems."""

from tests.sim.bugs import (
    bounds,
    chains,
    client,
    consensus,
    feature_levels,
    follower_commits,
    members,
    merging,
    recovery,
    replication,
    restore,
    resuming,
    sessions,
    snapshots,
    storage,
    tree,
)
from tests.sim.bugs.registry import BUGS, Bug

__all__ = [
    "BUGS",
    "Bug",
    "bounds",
    "chains",
    "client",
    "consensus",
    "feature_levels",
    "follower_commits",
    "members",
    "merging",
    "recovery",
    "replication",
    "restore",
    "resuming",
    "sessions",
    "snapshots",
    "storage",
    "tree",
]
