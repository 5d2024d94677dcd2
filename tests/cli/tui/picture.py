"""Creates the picture of `coord top` for the README from real data. Run it again when the screen changes:

    uv run python -m tests.cli.tui.picture coord/docs/images/coord-top.svg

It starts a local cluster of three, and the `pods` of an application. It kills a pod, and later freezes a pod that
holds a lock. Then `coord top` saves its screen. The command fails unless the picture shows each kind of trouble.
"""

import signal
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from coord.testing.local.cluster import running
from coord.testing.local.processes import end, open_process
from coord_client import connect
from tests.cli.tui.pods import FROZEN, PODS, SESSION_TIMEOUT, add_bad_jobs
from tests.cli.tui.tmux import terminal

COLUMNS, LINES = 132, 28
BAD_JOBS_AT, POD_DIES_AT, PICTURE_AT = 8.0, 30.0, 78.0  # seconds
MAX_ZNODES = 230  # a little more than the pods need below /webhooks
TROUBLE = ("time runs low", "% full", "74 dead", "job held", "job waits", "long hold")


@asynccontextmanager
async def pods(servers: str) -> AsyncIterator[dict[str, trio.Process]]:
    processes = {}
    try:
        for name in PODS:
            command = [sys.executable, "-m", "tests.cli.tui.pods", name]
            processes[name] = await open_process(command, subprocess.DEVNULL, {"COORD_SERVERS": servers})
        yield processes
    finally:
        await end(processes.values())


async def main(path: Path) -> None:
    coord = [sys.executable, "-m", "coord"]
    with tempfile.TemporaryDirectory(prefix="coord-picture-") as directory:
        async with (
            running(Path(directory)) as cluster,
            terminal(COLUMNS, LINES) as window,
            pods(cluster.servers) as processes,
            connect(cluster.servers, name="ada") as client,
        ):
            begun, servers = trio.current_time(), ["--servers", cluster.servers]
            await window.enter(" ".join([*coord, "top", *servers, "--svg", str(path.absolute())]))
            await trio.sleep_until(begun + BAD_JOBS_AT)
            await add_bad_jobs(client)
            await trio.run_process([*coord, "quota", "set", "/webhooks", "--max-znodes", str(MAX_ZNODES), *servers])
            await client.lock("/maintenance").lease("ada").acquire(900)
            await trio.sleep_until(begun + POD_DIES_AT)
            processes[next(name for name in PODS if name.startswith("api"))].kill()
            await trio.sleep_until(begun + PICTURE_AT - SESSION_TIMEOUT / 2)
            processes[FROZEN].send_signal(signal.SIGSTOP)
            try:
                await window.until_shown(*TROUBLE)
                await window.press("q")
                await window.until_prompt()
            finally:
                processes[FROZEN].kill()


if __name__ == "__main__":
    trio.run(main, Path(sys.argv[1]))
