"""What a member knows about the others when they connect."""

from types import SimpleNamespace
from typing import cast

from coord.core.assembly import build_server
from coord.core.raft import Stored
from coord.core.raft.types import HardState, MemberId
from coord.core.replica.environment import Environment
from coord.core.replica.stored_incarnations import StoredIncarnations
from coord.server.peers.handshake_state import handshake_state_of
from coord.server.storage import Store
from tests.core.world import World


def test_restarted_member_knows_the_latest_starts_from_its_log() -> None:
    """It has applied nothing yet, and would otherwise elect a leader with a member that has an old copy of its data."""
    world = World(3)
    world.pass_time(1.0, step=0.05)
    before = world.replicas[MemberId(3)]
    store = cast("Store", SimpleNamespace(incarnation=9, directory_id=3, cluster_id=1, incarnation_before=3))
    known = handshake_state_of(before, store, StoredIncarnations([]), "").known_of(MemberId(2)).incarnation
    assert known > 0

    stored = Stored(HardState(before.raft.term, before.raft.voted_for), list(before.raft.log.batches))
    starts = StoredIncarnations(stored.batches)
    after = build_server(before.config, stored, world.now, Environment(lambda: 0.5, bytes)).replica

    assert after.machine.applied_index == 0
    assert handshake_state_of(after, store, starts, "").known_of(MemberId(2)).incarnation == known
