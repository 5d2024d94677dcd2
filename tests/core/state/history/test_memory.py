"""The history of changes keeps its memory limit, and knows exactly from which zxid it is complete."""

import tracemalloc

import pytest

from coord.core.state.history.changes import Position
from coord_protocol.records import Permission
from tests.core.state.world import ANYONE, MachineWorld


def recorded_zxids(world: MachineWorld) -> list[int]:
    return [zxid for segment in world.machine.history.segments for zxid in segment.zxids]


@pytest.mark.ci
@pytest.mark.parametrize("length", [0, 4000, 30_000])
def test_history_keeps_the_newest_changes_within_its_limit(length: int) -> None:
    world = MachineWorld()
    client, history = world.session(), world.machine.history
    paths = [f"/{number}" for number in range(100)]
    history.memory_bytes = 200_000
    world.machine.history.flush(world.zxid, 0)
    tracemalloc.start()

    for path in paths * 4:
        client.create(path, bytes(length))
        world.znode(path).get_data_body()
        client.set_data(path, bytes(length))
        world.znode(path).get_data_body()
        client.delete(path)

    memory, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert memory < history.memory_bytes + 3 * length
    assert recorded_zxids(world) == list(range(history.start.complete_after + 1, world.zxid + 1))
    assert recorded_zxids(world)


def test_history_begins_at_the_snapshot() -> None:
    world = MachineWorld()
    world.session().create("/a")

    world.restart_from_snapshot()

    assert world.machine.history.start == Position(world.zxid)
    assert recorded_zxids(world) == []


@pytest.mark.ci
def test_writes_below_a_long_acl_share_a_segment() -> None:
    world = MachineWorld()
    client, history = world.session(), world.machine.history
    history.memory_bytes = 2_000_000  # a segment has 250 kB
    history.flush(world.zxid, 0)
    client.create("/a", acl=[*ANYONE, *[(Permission.READ, "digest", f"{entry}:{'x' * 1000}") for entry in range(250)]])

    for number in range(200):
        client.set_data("/a", b"%d" % number)
        client.create(f"/a/{number}")  # the next write is no `RepeatedWrite`

    assert world.znode("/a").version == 200
    assert len(recorded_zxids(world)) > 400


def test_history_counts_the_acls_that_only_it_keeps_alive() -> None:
    """A short command can delete a znode with a long ACL."""
    world = MachineWorld()
    client, history = world.session(), world.machine.history
    history.memory_bytes = 100_000
    history.flush(world.zxid, 0)
    paths = [f"/{number}" for number in range(50)]
    for path in paths:
        readers = [(Permission.READ, "digest", f"{path}{entry}:{'x' * 1000}") for entry in range(20)]
        client.create(path, acl=[*ANYONE, *readers])

    for path in paths:
        client.delete(path)

    assert 0 < len(recorded_zxids(world)) <= history.memory_bytes // 20_000
