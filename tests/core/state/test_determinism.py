"""The state must not depend on the process, and the garbage collector must not scan the tree."""

import gc
import os
import subprocess
import sys
import tracemalloc
from pathlib import Path

import pytest

from coord.core.state.outcomes import Created
from coord.core.state.snapshots import Loader, encode_state
from coord.core.state.znodes.znode import Znode
from tests.core.state import make
from tests.core.state.workload import play
from tests.core.state.world import MachineWorld

pytestmark = pytest.mark.ci

ROOT = Path(__file__).parents[3]


def test_state_does_not_depend_on_hash_seed() -> None:
    """The order of a set or the value of hash() must not affect the state. PYTHONHASHSEED varies here."""
    printed = {
        subprocess.run(
            [sys.executable, "-m", "tests.core.state.workload"],
            cwd=ROOT,
            env={**os.environ, "PYTHONHASHSEED": seed},
            capture_output=True,
            text=True,
            check=True,
            timeout=60,
        ).stdout
        for seed in ("0", "1", "4711")
    }

    assert len(printed) == 1
    digest, events, _ = printed.pop().split()
    assert len(digest) == 32
    assert int(events) > 1_000, "the workload does something"


def test_digest_depends_only_on_the_log() -> None:
    """The workload itself must be deterministic as well."""
    assert play(seed=3, batches=200) == play(seed=3, batches=200) != play(seed=4, batches=200)


def test_garbage_collector_ignores_znodes() -> None:
    """A collection over 10^6 tracked objects stops the server for a quarter of a second."""
    world = MachineWorld()
    client = world.session()
    created = client.create("/a", b"data")
    client.create("/a/b", b"data")

    assert isinstance(created, Created)
    for path in ("/a", "/a/b"):
        znode = world.znode(path)
        znode.get_data_body()
        assert not gc.is_tracked(znode)
    assert not any(isinstance(thing, Znode) for thing in gc.get_objects())


@pytest.mark.parametrize("is_loaded", [False, True])
def test_garbage_collector_ignores_the_dictionaries_of_the_tree(is_loaded: bool) -> None:
    world = MachineWorld()
    client = world.session()
    paths = ["/a", "/a/b", *(f"/a/b/{number}" for number in range(100))]
    for path in paths:
        client.create(path)
    for path in paths[3:]:  # enough to compact the dictionary
        client.delete(path)
    tree = world.machine.tree
    if is_loaded:
        loader = Loader()
        for piece in encode_state(world.machine):
            loader.add(piece)
        assert not gc.is_tracked(loader._children)
        tree = loader.finish().tree

    tables = tree.znodes, tree.indexes.sizes._below, tree.znodes["/a"].children, tree.znodes["/a/b"].children

    assert [gc.is_tracked(table) for table in tables] == [False] * 4


def test_znode_with_100_bytes_takes_less_than_510() -> None:
    """This includes data, paths, zxids, times, the parent's list of children, and the share of the dictionaries."""
    world = MachineWorld()
    client = world.session()
    client.create("/p")
    world.machine.history.memory_bytes = 0  # the history has a limit of its own
    znodes = 3_000
    tracemalloc.start()
    before, _ = tracemalloc.get_traced_memory()

    _create_many(world, client.session, znodes)

    after, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert (after - before) / znodes < 510


def _create_many(world: MachineWorld, session: int, znodes: int) -> None:
    from coord.core.state.log import commands
    from tests.core.state.world import ANYONE, HERE, PERSISTENT, batch_of

    for i in range(znodes):
        command = make.create(session, session, f"/p/znode-{i:08d}", bytes(100), ANYONE, PERSISTENT)
        run = batch_of(world.zxid + 1, 1, 1_000, world.time_ms + i, [commands.block(*HERE, 3 + i, [command])])
        world.machine.apply(run, HERE, lambda zxid, outcome: None)
