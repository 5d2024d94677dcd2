"""The README's election and the partitions example survive a rolling deployment with their default options.

Each example runs as written, except that a blocking step in a thread replaces its `print` call, and it does not pause.
"""

import re
import subprocess
import sys
import textwrap
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path

import pytest

from coord_client.sync import connect
from tests.docs.reader import examples_in
from tests.waiting import WAIT_TIMEOUT, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.ci]

LOOP = r"print\(.*\n +await (\w+)\.sleep.*"
"""The body of an example's loop."""

STEP = """
import asyncio, os, pathlib, time
import anyio

def handle(part, offset):
    os.write(1, f"{os.getpid()} {part} begin {offset}\\n".encode())
    time.sleep(0.3)
    os.write(1, f"{os.getpid()} {part} end {offset}\\n".encode())

async def step(grant):
    part = grant.path.rpartition("/")[2]
    saved = pathlib.Path(part)
    offset = int(saved.read_text()) if saved.exists() else 0
    await anyio.to_thread.run_sync(handle, part, offset)
    saved.write_text(str(offset + 1))
"""

MAIN = """
from coord_client import connect

async def main():
    async with connect("127.0.0.1:2181") as client:
{}

asyncio.run(main())
"""


def build_worker(page: str, address: str) -> str:
    """Return the source of a whole program with the page's example."""
    (source,) = [example.text for example in examples_in(page) if re.search(LOOP, example.text)]
    if "trio.run" not in source:
        source = MAIN.format(textwrap.indent(source, " " * 8))
    source, replaced = re.subn(LOOP, r"await step(\1)", source)
    assert replaced == 1
    return STEP + source.replace("127.0.0.1:2181", address)


@pytest.mark.parametrize(
    ("page", "members", "parts"),
    [("README.md", "/scheduler", 1), ("coord/docs/guides/workers.md", "/consumers/orders/workers", 4)],
)
def test_steps_neither_overlap_nor_repeat(
    page: str, members: str, parts: int, coord_address: str, tmp_path: Path
) -> None:
    command = [sys.executable, "-c", build_worker(page, coord_address)]
    journal = tmp_path / "journal"

    def read_journal() -> list[list[str]]:
        return [line.split(maxsplit=2) for line in journal.read_text().splitlines()]

    def start() -> subprocess.Popen[bytes]:
        worker = stack.enter_context(subprocess.Popen(command, stdout=output, cwd=tmp_path))
        stack.callback(worker.kill)
        return worker

    def wait_until_sole_owner(worker: subprocess.Popen[bytes]) -> None:
        wait_until(lambda: len({part for pid, part, _ in read_journal() if int(pid) == worker.pid}) == parts)

    def stop(worker: subprocess.Popen[bytes]) -> None:
        worker.terminate()
        assert worker.wait(WAIT_TIMEOUT) == 0

    with connect(coord_address) as client, journal.open("a") as output, ExitStack() as stack:
        old = start()
        wait_until_sole_owner(old)
        for _ in range(3):
            new = start()
            wait_until(lambda: len(client.get_children(members)) == 2)
            stop(old)
            wait_until_sole_owner(new)
            old = new
        stop(old)

    events_by_part = defaultdict(list)
    for _pid, part, event in read_journal():
        events_by_part[part].append(event)
    for events in events_by_part.values():
        assert events == [f"{kind} {offset}" for offset in range(len(events) // 2) for kind in ("begin", "end")]
