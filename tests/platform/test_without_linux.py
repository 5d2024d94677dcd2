"""Real processes work without the features of Linux, and the client without the features of Unix."""

import os
import subprocess
import sys
from collections.abc import Collection
from pathlib import Path

import pytest
import trio

from coord.admin import Admin
from coord.admin.four_letter_words import monitor
from coord.testing.local.cluster import running
from coord_client import connect
from tests.platform.portable_names import FOR_CLIENT, FOR_SERVER
from tests.platform.without.sitecustomize import FEATURES, environment_without

pytestmark = [pytest.mark.ci, pytest.mark.e2e]

LOOK_FOR_FEATURES = """
import ctypes, os, pathlib, select, socket
print(hasattr(select, "epoll"), hasattr(os, "eventfd"), hasattr(socket, "SO_PEERCRED"))
print(hasattr(ctypes.CDLL(None), "prctl"), os.path.exists("/proc/self"))
try:
    print(pathlib.Path("/proc/self/stat").read_text())
except FileNotFoundError:
    print(False)
"""

CLIENT_WITHOUT_UNIX = """
import asyncio, functools, importlib, pkgutil, socket, sys
import anyio
from anyio.abc import SocketAttribute

# On Linux, the event loops themselves need Unix.
anyio.run(anyio.sleep, 0)
import trio
socket.socketpair = functools.partial(socket.socketpair, socket.AF_UNIX)

address, fence, *missing = sys.argv[1:]
for module, _, name in (each.partition(".") for each in missing):
    if name:
        delattr(importlib.import_module(module), name)
    else:
        sys.modules[module] = None

for package in map(importlib.import_module, ["coord_protocol", "coord_client"]):
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        importlib.import_module(module.name)

import anyio
from coord.admin import Admin, NotOperator
from coord_client import connect, fencing, sync

async def operate():
    async with connect(address) as client:
        try:
            await Admin(client).snapshot()
        except NotOperator:
            print("not an operator")

anyio.run(operate)
with sync.connect(address) as client, client.lock("/lock") as held:
    try:
        with fencing.FileFence(fence).admit(held.token):
            print("admitted without a lock")
    except NotImplementedError as error:
        print(error)
"""


def python(script: str, *arguments: str, environment: dict[str, str] | None = None) -> str:
    command = [sys.executable, "-c", script, *arguments]
    done = subprocess.run(command, env=os.environ | (environment or {}), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_features_are_hidden_from_a_child() -> None:
    assert python(LOOK_FOR_FEATURES, environment=environment_without(FEATURES)).split() == ["False"] * 6


@pytest.mark.parametrize(
    "hidden",
    [pytest.param(FEATURES, id="all"), *(pytest.param([name], id=name, marks=pytest.mark.slow) for name in FEATURES)],
)
async def test_server_works_without(hidden: Collection[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients, an operator, monitoring, a locked command, and a restart."""
    for name, value in environment_without(hidden).items():
        monkeypatch.setenv(name, value)
    async with running(tmp_path, 1) as cluster:
        address = cluster.address(1)
        async with connect(address) as first, connect(address) as second:
            await first.create("/large", bytes(500_000))
            assert len((await second.get("/large")).data) == 500_000
            assert (await Admin(first).snapshot()).zxid
        numbers = await trio.to_thread.run_sync(monitor, address)
        assert 3 < int(numbers["zk_open_file_descriptor_count"]) < 100
        lock = [sys.executable, "-m", "coord", "lock", "--servers", address, "/lock", "--", "echo", "locked"]
        assert (await trio.run_process(lock, capture_stdout=True)).stdout == b"locked\n"

        await cluster.stop(1)
        await cluster.start(1)

        async with connect(address) as client:
            assert await client.exists("/large")
        assert "Traceback" not in cluster.log_tail(1, 1000)


def test_client_works_without_unix(coord_address: str, tmp_path: Path) -> None:
    modules = ["fcntl", "termios", "tty", "pty", "resource", "pwd", "grp", "readline"]
    names = [name for name in FOR_SERVER - FOR_CLIENT if name.startswith(("os.", "signal.", "socket."))]

    printed = python(CLIENT_WITHOUT_UNIX, coord_address, str(tmp_path / "fence"), *modules, *names)

    assert printed == "not an operator\nthis system has no flock for FileFence: use admit_in_sql with SQLite\n"
