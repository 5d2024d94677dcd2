"""Fill a chain subtree on three real servers, back it up, restore it, and compare the restored znodes.

    python -m tests.conformance.large_chain             1,000,000 znodes
    python -m tests.conformance.large_chain 50000

It prints the time of each step, and the memory of the largest process.
"""

import argparse
import resource
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import trio

from coord.admin import Admin
from coord.testing.local.cluster import running
from coord_client import Client, connect
from coord_client._operations.transaction import Create
from tests.e2e.restoring import NewCluster

ROOT: Final = "/flags"
POLICY: Final = "kind=chain"
SESSION_TIMEOUT: Final = 60.0

GROUP_ZNODES: Final = 10_000
"""Number of znodes that one multi creates: a parent and its children."""

CHILDREN: Final = [str(number) for number in range(1, GROUP_ZNODES)]


@contextmanager
def timed(step: str) -> Iterator[None]:
    began = time.monotonic()
    yield
    print(f"{step:<10}{time.monotonic() - began:6.1f} s", flush=True)


async def coord(*arguments: str | Path) -> None:
    await trio.run_process([sys.executable, "-m", "coord", *arguments], stdout=subprocess.DEVNULL)


async def assert_complete(client: Client, parents: list[str]) -> None:
    """Check the policy, the names of all znodes, and the data of every 500th znode."""
    assert [(subtree.path, subtree.policy) for subtree in (await Admin(client).status()).subtrees] == [(ROOT, POLICY)]
    assert await client.count_descendants(ROOT) == len(parents) * GROUP_ZNODES
    for parent in parents:
        assert set(await client.get_children(parent)) == set(CHILDREN)
        for path in (f"{parent}/{name}" for name in CHILDREN[::500]):
            assert (await client.get(path)).data == path.encode()


async def back_up_and_restore(directory: Path, znodes: int) -> None:
    """`znodes`: a multiple of `GROUP_ZNODES`. Each znode has its path as data."""
    backup, parents = directory / "backup", [f"{ROOT}/{number}" for number in range(znodes // GROUP_ZNODES)]
    async with running(directory / "old") as old, connect(old.servers, session_timeout=SESSION_TIMEOUT) as client:
        await client.ensure_path(ROOT)
        await Admin(client).set_policy(ROOT, POLICY)
        with timed("fill"):
            for parent in parents:
                paths = [parent, *(f"{parent}/{name}" for name in CHILDREN)]
                await client.transaction(*(Create(path, path.encode()) for path in paths))
        with timed("backup"):
            await coord("backup", backup, "--servers", old.servers)

    new = NewCluster(directory / "new", size=1)
    with timed("restore"):
        await coord("restore", backup, "--id", "1", "--data", new.directory / "member-1", "--members", new.listed)

    async with new:
        with timed("start"):
            await new.start()
        async with connect(new.servers, session_timeout=SESSION_TIMEOUT) as client:
            with timed("compare"):
                await assert_complete(client, parents)
            await client.create(f"{ROOT}/after-the-restore")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("znodes", type=int, nargs="?", default=1_000_000)
    options = parser.parse_args()
    with TemporaryDirectory() as directory:
        trio.run(back_up_and_restore, Path(directory), options.znodes)
    unit = 1 if sys.platform == "darwin" else 1024
    print(f"largest process: {resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss * unit / 1e6:.0f} MB")


if __name__ == "__main__":
    main()
