"""The use of each quota, and the items of the queues below it, for the metrics.

Clients can create any number of queues, and the server keeps no sums for them, because each sum would slow down each
claim. So the sums are computed on request, in steps, while the server goes on. They may mix several moments.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field

from coord.core.state.machine import Machine
from coord.core.state.znodes.quotas import Resource
from coord.core.state.znodes.znode import ROOT
from coord_protocol.paths import split
from coord_protocol.queues import DEAD

MEMORY = "memory_bytes"
"""The resource of the root, whose quota is the limit of the state."""


@dataclass(slots=True)
class SubtreeStatistics:
    """The root, or a subtree with a quota. The numbers include all subtrees further down."""

    path: str
    used: dict[str, int] = field(default_factory=dict)
    """Use of each `Resource`, and for the root also of `MEMORY`."""

    limits: dict[str, int] = field(default_factory=dict)
    """The hard limits that are set, by the keys of `used`."""

    due: int = 0
    delayed: int = 0
    dead_letters: int = 0
    oldest_due_ms: int = 0
    """Time for which the oldest due item has been due; 0 if no item is due."""


def count_subtrees(machine: Machine, clock_ms: int) -> Iterator[SubtreeStatistics | None]:
    """Yield the statistics of the root and of each subtree with a quota, and None for each pause before them.

    A queue counts only for the innermost of these subtrees, so that one problem fires one alert.

    `clock_ms` is the present value of the lease clock.
    """
    indexes, quotas = machine.indexes, machine.indexes.quotas
    subtrees = {path: SubtreeStatistics(path) for path in (ROOT, *(() if quotas is None else quotas.limits))}
    for path in list(indexes.queues.directories):
        if (directory := indexes.queues.directories.get(path)) is not None:
            due, delayed, held, first_due_ms = directory.counts(clock_ms)
            above = ROOT, *(() if quotas is None else quotas.containing(path))
            subtree = next(subtrees[ancestor] for ancestor in reversed(above) if ancestor in subtrees)
            if split(path)[1] == DEAD:
                subtree.dead_letters += due + delayed + held
            else:
                subtree.due += due
                subtree.delayed += delayed
                if first_due_ms is not None:
                    subtree.oldest_due_ms = max(subtree.oldest_due_ms, clock_ms - first_due_ms)
        yield None
    for path, subtree in subtrees.items():
        if path == ROOT:
            subtree.used = {**dict(zip(Resource, indexes.sizes.below(ROOT), strict=True)), MEMORY: machine.state_bytes}
            subtree.limits = {MEMORY: machine.tree.max_bytes}
        elif quotas is not None and path in quotas.limits:
            use = quotas.use_of(path)
            subtree.used = dict(zip(Resource, use.used, strict=True))
            subtree.limits = {each.resource: each.limit for each in use.limits}
        yield subtree
