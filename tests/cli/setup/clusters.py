"""Clusters that run from the folders of `coord init`."""

import random
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from coord.cli.setup.hosts import HTTP_OFFSET, PEER_OFFSET
from coord.testing.local.ports import LOOPBACK, LOWEST_PORT
from tests.cli.commands import Ended, Shell


def coord(*arguments: str | Path) -> Ended:
    """Run a command in this process, without servers in the environment."""
    return Shell("").ask(*map(str, arguments))


def local_hosts(count: int) -> list[str]:
    """Return HOST:PORT for members on 127.0.0.1 whose three ports are free, below the ports of other tests."""
    for _ in range(100):
        first = random.SystemRandom().randrange(LOWEST_PORT // 2, LOWEST_PORT - 2 * HTTP_OFFSET)
        with suppress(OSError):
            for port in range(first, first + count):
                for offset in 0, PEER_OFFSET, HTTP_OFFSET:
                    socket.create_server((LOOPBACK, port + offset)).close()
            return [f"{LOOPBACK}:{port}" for port in range(first, first + count)]
    raise AssertionError("no free ports")


@contextmanager
def serving(folder: Path) -> Iterator[dict[str, subprocess.Popen[bytes]]]:
    """Run all members of a cluster's folder, and yield them by their folders' names. They may not be ready yet."""
    members = {}
    with ExitStack() as stack:
        for config in folder.glob("member-*/coord.toml"):
            log = stack.enter_context(folder.with_name(f"{config.parent.name}.log").open("ab"))
            command = [sys.executable, "-m", "coord", "serve", "--config", str(config)]
            member = members[config.parent.name] = stack.enter_context(subprocess.Popen(command, stderr=log))
            stack.callback(member.kill)
        yield members


def contents(folder: Path) -> dict[str, bytes]:
    """Return all files below a folder by relative path."""
    return {str(file.relative_to(folder)): file.read_bytes() for file in folder.rglob("*") if file.is_file()}
