"""Tests of locks and queues whose sequence numbers pass 2³¹.

The server starts from the files of a ZooKeeper. Each test has its own root in them.
"""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import anyio
import pytest
from msgspec.structs import replace

import coord
from coord_client import BadArguments, WaitTimeout
from coord_client.sync import Client, connect
from tests.backup.zookeeper_import.keeper import client_of as kazoo_of
from tests.backup.zookeeper_import.writing import SnapshotFile, create, entry, log_file
from tests.cli.commands import Shell
from tests.client.backends import on_both_backends
from tests.client.client_world import ClientWorld
from tests.client.contenders import curators, wait_for_contenders
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of

pytestmark = pytest.mark.e2e

LAST = 2**31 - 2
"""Last number that ZooKeeper assigns only once."""

LOCKS: dict[str, Callable[[Client, float], Any]] = {
    "lock": lambda client, timeout: client.lock("/lock", timeout=timeout),
    "layout": lambda client, timeout: client.lock("/lock", timeout=timeout, layout="curator"),
    "election": lambda client, timeout: client.election("/lock", timeout=timeout),
}
COUNTERS = dict.fromkeys([*LOCKS, "kazoo", "curator", "queues"], LAST)
"""Next sequence number of the znodes below each root."""

PATIENT, BRIEF = 30.0, 0.05  # seconds to wait for an uncontended lock, and for a held lock


def write_files(directory: Path) -> Path:
    snapshot = SnapshotFile().znode("/", cversion=len(COUNTERS))
    for root, counter in COUNTERS.items():
        for path in ("", "/lock", "/jobs", "/jobs/items"):
            snapshot.znode(f"/{root}{path}", cversion=counter)
    files = directory / "version-2"
    files.mkdir()
    (files / "snapshot.0").write_bytes(snapshot.finished())
    (files / "log.1").write_bytes(log_file(entry(1, 1, create("/other", b"", len(COUNTERS) + 1))))
    return directory


@pytest.fixture(scope="module")
def old_coord(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    files, data = write_files(tmp_path_factory.mktemp("files")), tmp_path_factory.mktemp("coord") / "data"
    done = Shell("127.0.0.1:1").ask("admin", "migrate", str(files), "--data", str(data))
    assert done.code == 0, done.stderr
    with coord.embedded(data) as server:
        yield server.address


@pytest.mark.parametrize("kind", LOCKS)
def test_lock_has_one_holder_and_passes_on(old_coord: str, kind: str) -> None:
    with connect(f"{old_coord}/{kind}") as first, connect(f"{old_coord}/{kind}") as second:
        with LOCKS[kind](first, PATIENT):
            for _ in range(3):
                with pytest.raises(WaitTimeout):
                    LOCKS[kind](second, BRIEF).acquire()
        with LOCKS[kind](second, PATIENT) as held:
            held.check()


def test_kazoo_and_our_lock_exclude_each_other(old_coord: str) -> None:
    with connect(f"{old_coord}/kazoo") as client, kazoo_of(f"{old_coord}/kazoo") as kazoo:
        for _ in range(2):
            with client.lock("/lock"):
                assert not kazoo.Lock("/lock").acquire(blocking=False)
            with kazoo.Lock("/lock"), pytest.raises(WaitTimeout):
                client.lock("/lock", timeout=BRIEF).acquire()


@pytest.mark.needs("java", "curator", "ci group")
def test_curator_and_our_lock_exclude_each_other(old_coord: str) -> None:
    world = ClientWorld(old_coord, is_coord=True)
    world.root = "/curator"

    async def contend() -> None:
        async with world.connect() as client, curators(world, "mutex") as curator:

            async def curator_waits(holder: str) -> None:
                await curator.acquire()
                assert await client.exists(holder) is None

            for _ in range(2):
                async with anyio.create_task_group() as tasks, client.lock("/lock", layout="curator") as held:
                    tasks.start_soon(curator_waits, held.znode)
                    await wait_for_contenders(client, 2)
                    await anyio.sleep(BRIEF)  # time for Curator to take the lock wrongly
                with pytest.raises(WaitTimeout):
                    await client.lock("/lock", layout="curator", timeout=BRIEF).acquire()
                await curator.release()

    anyio.run(contend)


def test_queue_keeps_its_order(old_coord: str) -> None:
    values = [b"%d" % number for number in range(6)]
    with connect(f"{old_coord}/queues") as client:
        jobs = client.queue("/jobs")
        jobs.put_all(values)

        for value in values:
            with jobs.take(timeout=0) as item:
                assert item.value == value


@on_both_backends
async def test_lock_waits_for_imported_holder_with_negative_number() -> None:
    async with client_of(InlineServer()) as client:
        for number in (-(2**31), -5):
            await client.create(f"/{number}/lock-{number:010d}", make_parents=True)

            with pytest.raises(WaitTimeout):
                await client.lock(f"/{number}", layout="curator", timeout=1).acquire()


@on_both_backends
async def test_recipes_fail_after_the_last_number_of_coord() -> None:
    server = InlineServer()
    async with client_of(server) as first, client_of(server) as second:
        await first.ensure_path("/old/items")
        server.replace("/old/items", replace(server.znodes["/old/items"], creates=10**10 - 2, body=None))

        async with first.lock("/old/items"):
            with pytest.raises(BadArguments, match="sequence number"):
                await second.lock("/old/items", timeout=1).acquire()
            with pytest.raises(BadArguments, match="sequence number"):
                await second.queue("/old").put(b"")
