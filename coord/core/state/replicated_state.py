"""The replicated state as one value, which a snapshot's loader or an import builds and `Machine.adopt` takes over."""

from dataclasses import dataclass, field

from coord.core.state.cluster.gaps import Gaps
from coord.core.state.cluster.members import ClusterIdentity, Members
from coord.core.state.log.feature_levels import FIRST_FEATURE_LEVEL
from coord.core.state.log.origins import LastApplied
from coord.core.state.sessions.leases import Leases
from coord.core.state.sessions.releases import Releases
from coord.core.state.subtrees.chain import Chain
from coord.core.state.subtrees.merging import Merging
from coord.core.state.znodes.tree import Tree


@dataclass(slots=True)
class ReplicatedState:
    """The whole replicated state, as `Machine.adopt` takes it."""

    level: int = FIRST_FEATURE_LEVEL
    applied_index: int = 0
    clock_ms: int = 0
    time_ms: int = 0
    jump_zxid: int = 0
    jump_ms: int = 0
    cluster: ClusterIdentity | None = None
    gaps: Gaps = ()
    members: Members = field(default_factory=Members)
    merging: bytes = field(default_factory=lambda: Merging().encode())
    """Result of `Merging.encode`."""
    chain: Chain = field(default_factory=Chain)
    origins: dict[int, LastApplied] = field(default_factory=dict)
    leases: Leases = field(default_factory=Leases)
    releases: Releases = field(default_factory=Releases)
    tree: Tree = field(default_factory=Tree)
