"""What a member knows about the others when they connect."""

from dataclasses import replace
from types import SimpleNamespace
from typing import cast

import pytest

from coord.core.assembly import build_server
from coord.core.raft import Configuration, Index, MemberInfo, Membership, Stored
from coord.core.raft.types import HardState, MemberId
from coord.core.replica.environment import Environment
from coord.core.replica.integrity.stored_incarnations import StoredIncarnations
from coord.server.peers.handshake_state import build_handshake_state
from coord.server.storage.store import Store
from tests.core.world import World


def test_restarted_member_knows_the_latest_starts_from_its_log() -> None:
    """It has applied nothing yet, and would otherwise elect a leader with a member that has an old copy of its data."""
    world = World(3)
    world.pass_time(1.0, step=0.05)
    before = world.replicas[MemberId(3)]
    store = cast("Store", SimpleNamespace(incarnation=9, directory_id=3, cluster_id=1, incarnation_before=3))
    known = build_handshake_state(before, store, StoredIncarnations([]), "").known_of(MemberId(2)).incarnation
    assert known > 0

    stored = Stored(HardState(before.raft.term, before.raft.voted_for), list(before.raft.log.batches))
    starts = StoredIncarnations(stored.batches)
    after = build_server(before.config, stored, world.now, Environment(lambda: 0.5, bytes)).replica

    assert after.machine.applied_index == 0
    assert build_handshake_state(after, store, starts, "").known_of(MemberId(2)).incarnation == known


@pytest.mark.parametrize(
    ("own", "to_verify"), [("old:2281", ""), ("mistyped:2281", ""), ("clone:2281", "mistyped:2281")]
)
def test_wrong_stored_address_stops_no_server_that_has_stayed(own: str, to_verify: str) -> None:
    """Otherwise a mistyped `coord member move` and a restart could leave no quorum that can correct the address."""
    replica = World(3).leader
    announced, member = replica.machine.members.announced, replica.member
    announced[member] = announced[member]._replace(peer="old:2281")
    store = cast("Store", SimpleNamespace(incarnation=9, directory_id=3, cluster_id=1, incarnation_before=3))
    moved = Membership(Index(9), Configuration((member,), infos=(MemberInfo(member, "mistyped:2281"),)))

    state = replace(build_handshake_state(replica, store, StoredIncarnations([]), own), membership=moved)

    assert state.address_to_verify == to_verify
