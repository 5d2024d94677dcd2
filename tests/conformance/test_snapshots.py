"""Writes cause snapshots, and a snapshot contains the subtree with its policy."""

import pytest

from coord.core.replica.reporting.events import SnapshotInstalled
from coord_protocol.errors import Code
from tests.conformance.kinds import Kind
from tests.conformance.stage import Stage


@pytest.mark.ci
def test_writes_cause_snapshots_and_a_lagging_member_installs_one(kind: Kind) -> None:
    stage = Stage(kind, snapshot_log_bytes=1500)
    client, paths = stage.session(stage.leader), [f"{kind.root}/{number:0200}" for number in range(20)]
    assert client.create(stage.znode) == Code.OK
    stage.pass_time()
    stage.world.partitioned.add(stage.follower)

    for path in paths:
        assert client.create(path) == Code.OK
        stage.pass_time(0.01)
    assert client.write(stage.znode, 2) == Code.OK
    stage.heal()

    assert any(isinstance(event, SnapshotInstalled) for event in stage.world.events)
    assert stage.session().write(stage.znode, 3) == Code.OK
    assert stage.content() == {**dict.fromkeys(paths, kind.shown(1)), stage.znode: kind.shown(3)}
    policies = [subtree.policy for subtree in stage.world.replicas[stage.follower].status().subtrees]
    assert policies == ([kind.policy] if kind.policy else [])
