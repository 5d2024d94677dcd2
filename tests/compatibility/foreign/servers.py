"""Run a ZooKeeper or a coord with reconfig enabled, each as a cluster of one, for the duration of a scope."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from coord.testing.local.ports import LOOPBACK, free_ports
from tests.servers import serving, zookeeper_command

SUPER_DIGEST: Final = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="  # digest of super:test


@contextmanager
def zookeeper(directory: Path) -> Iterator[str]:
    """Run Debian's ZooKeeper and yield its `host:port`. It runs in quorum mode, because a standalone server has no
    `reconfig`."""
    client, peer, election = free_ports(3)
    address = f"{LOOPBACK}:{client}"
    (directory / "myid").write_text("1")
    settings = {
        "server.1": f"{LOOPBACK}:{peer}:{election}:participant;{address}",
        "initLimit": "10",
        "syncLimit": "5",
        "standaloneEnabled": "false",
        "reconfigEnabled": "true",
        "enforceQuota": "true",
    }
    options = (
        "-Dzookeeper.forceSync=no",  # the scenarios contain no crash
        "-Dznode.container.checkIntervalMs=86400000",  # do not delete empty containers during a scenario
        f"-Dzookeeper.DigestAuthenticationProvider.superDigest={SUPER_DIGEST}",
    )
    with serving(zookeeper_command(directory, address, *options, settings=settings), address, directory):
        yield address


@contextmanager
def coord(directory: Path) -> Iterator[str]:
    """Run a server of this tree with the current interpreter, and yield its `host:port`."""
    client, peer = free_ports(2)
    address = f"{LOOPBACK}:{client}"
    digest = directory / "super"
    digest.write_text(SUPER_DIGEST)
    command = [
        *(sys.executable, "-m", "coord", "serve", "--data", str(directory / "data")),
        *("--id", "1", "--client", address, "--advertise-client", address, "--members", f"1={LOOPBACK}:{peer}"),
        *("--reconfig", "--super-digest-file", str(digest)),
        *("--max-session", "40"),  # ZooKeeper's default with its default tick
    ]
    with serving(command, address, directory):
        yield address
