"""Build this member's data for handshakes with other members."""

from coord.core.raft.types import Integrity, MemberId
from coord.core.replica.integrity.stored_incarnations import StoredIncarnations
from coord.core.replica.replica import Replica
from coord.core.state.cluster.configuration import NOTHING_ANNOUNCED
from coord.server.peers.handshake import HandshakeState, KnownData
from coord.server.storage.store import Store


def build_handshake_state(
    replica: Replica, store: Store, stored_incarnations: StoredIncarnations, address: str
) -> HandshakeState:
    """Return this member's current state for a handshake. `stored_incarnations` has the incarnations of members that
    were in the log when this server started. For `address`, see `HandshakeState`."""
    machine = replica.machine
    members = machine.members.announced
    origins = machine.origins

    def known_of(member: MemberId) -> KnownData:
        origin = origins.get(member)
        stored = stored_incarnations.find_incarnation(member, machine.applied_index)
        applied = 0 if origin is None else origin.incarnation
        return KnownData(members.get(member, NOTHING_ANNOUNCED).directory, max(applied, stored))

    return HandshakeState(
        replica.member,
        store.incarnation,
        store.directory_id,
        machine.cluster.id if machine.cluster is not None else store.cluster_id,
        replica.raft.log.memberships[-1],
        known_of,
        address,
        store.incarnation_before,
        replica.raft.integrity is not Integrity.INTACT,
        announced_address=members.get(replica.member, NOTHING_ANNOUNCED).peer,
    )
