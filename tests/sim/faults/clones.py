"""Clones: a snapshot of a member's volume is started on another machine, with other addresses for all members.

The clone has a network of its own, so no member dials it. But it can dial the addresses that it finds on its volume.
"""

from contextlib import suppress
from dataclasses import replace

from coord.core.config import ReplicaConfig
from coord.core.raft.membership import MemberInfo
from coord.core.raft.types import MemberId
from coord.server.peers.handshake import HandshakeState, LinkRefused, check_dialler
from coord.server.storage.store import Store
from coord.testing.sim.cluster import SimulatedCluster
from coord.testing.sim.network.handshake import would_dial
from coord.testing.sim.servers.server import Server
from coord.testing.sim.trace import Trace
from coord.testing.sim.violation import Violation
from tests.sim.cluster import CheckedCluster

DIAL_INTERVAL = 0.3


def start_clone(cluster: CheckedCluster, original: Server, lasts: float) -> None:
    """Start a clone of a running server, and let it dial for `lasts` seconds."""
    if original.process is None:
        return
    config = original.process.replica.config

    def configure(server: Server, store: Store) -> ReplicaConfig:
        infos = tuple(MemberInfo(member, _other_address_of(member)) for member in config.raft.voters)
        raft = replace(config.raft, infos=infos, incarnation=store.incarnation)
        return replace(config, raft=raft, peer_address=_other_address_of(server.member))

    elsewhere = SimulatedCluster(replace(cluster.profile, members=0), cluster.timeline, cluster.rng, Trace(None))
    clone = Server(original.member, elsewhere.environment, original.clock, original.initial_members, configure, None)
    clone.image = original.image.durable_copy()
    clone.start()
    assert clone.process is not None, "the clone's disk has no faults"
    state = clone.process.handshake_state
    clone.kill(loses_power=False)  # without a link, its handshake would not change any more
    cluster.trace.mark("clone started")
    _dial(cluster, state, cluster.timeline.now + lasts)


def _dial(cluster: CheckedCluster, clone: HandshakeState, until: float) -> None:
    """Check that no server accepts a dial of the clone."""
    addresses = {info.address for info in clone.membership.configuration.infos}
    for state in [server.process.handshake_state for server in cluster.servers.values() if server.process]:
        if state.address in addresses and would_dial(clone, state):
            with suppress(LinkRefused):
                check_dialler(clone.hello_to(state.member), state)
                raise Violation("a clone gets no link", f"member {state.member} accepts a clone of {clone.member}")
    if cluster.timeline.now < until:
        cluster.timeline.after(DIAL_INTERVAL, _dial, cluster, clone, until)


def _other_address_of(member: MemberId) -> str:
    return f"10.3.0.{member}:2281"
