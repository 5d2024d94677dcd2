"""The history of changes keeps its memory limit, and knows exactly from which zxid it is complete."""

import tracemalloc

import pytest

from tests.core.state.world import ANYONE, MachineWorld


@pytest.mark.parametrize("length", [0, 4000, 30_000])
def test_history_keeps_the_newest_changes_within_its_limit(length: int) -> None:
    world = MachineWorld()
    client, history = world.session(), world.machine.history
    client.create("/a")
    history.max_bytes = 100_000
    tracemalloc.start()

    for _ in range(400):
        client.set_data("/a", bytes(length))
        world.znode("/a").get_data_body()

    memory, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert memory < history.max_bytes + 3 * length
    assert history.changes
    assert [change.zxid for change in history.changes] == list(range(history.start + 1, world.zxid + 1))


def test_history_begins_at_the_snapshot() -> None:
    world = MachineWorld()
    world.session().create("/a")

    world.restart_from_snapshot()

    assert world.machine.history.start == world.zxid
    assert world.machine.history.changes == []


def test_history_counts_the_acls_that_only_it_keeps_alive() -> None:
    """A short command can delete a znode with a long ACL."""
    world = MachineWorld()
    client, history = world.session(), world.machine.history
    history.max_bytes = 100_000
    paths = [f"/{number}" for number in range(50)]
    for path in paths:
        client.create(path, acl=[*ANYONE, *[(1, "digest", f"{path}{entry}:{'x' * 1000}") for entry in range(20)]])

    for path in paths:
        client.delete(path)

    assert 0 < len(history.changes) <= history.max_bytes // 20_000
