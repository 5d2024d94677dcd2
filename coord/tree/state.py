"""The replicated state as one value, which a snapshot's loader or an import builds and `Machine.adopt` takes over."""

from dataclasses import dataclass, field

from coord.tree.chain import Chain
from coord.tree.feature_levels import FIRST_FEATURE_LEVEL
from coord.tree.leases import Leases
from coord.tree.members import ClusterIdentity, Members
from coord.tree.merging import Merging
from coord.tree.origins import LastApplied
from coord.tree.tree import Tree


@dataclass(slots=True)
class ReplicatedState:
    """The whole replicated state, as `Machine.adopt` takes it."""

    level: int = FIRST_FEATURE_LEVEL
    applied_index: int = 0
    clock_ms: int = 0
    wall_ms: int = 0
    cluster: ClusterIdentity | None = None
    members: Members = field(default_factory=Members)
    merging: bytes = field(default_factory=lambda: Merging().encode())
    """Result of `Merging.encode`."""
    chain: Chain = field(default_factory=Chain)
    origins: dict[int, LastApplied] = field(default_factory=dict)
    leases: Leases = field(default_factory=Leases)
    tree: Tree = field(default_factory=Tree)
