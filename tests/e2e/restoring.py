"""Clusters whose data directories are created by commands, as in a restore from a backup."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import trio

from coord.testing.local.cluster import LocalCluster
from coord.testing.local.ports import LOOPBACK, free_ports
from tests.cli.commands import Ended, Shell


async def coord(cluster: LocalCluster, *arguments: str | Path) -> Ended:
    """Run a command that must succeed. It runs in a thread of this process, because it has its own event loop."""
    ended = await trio.to_thread.run_sync(lambda: Shell(cluster.servers).ask(*map(str, arguments)))
    assert ended.code == 0, ended.stderr
    return ended


class NewCluster(LocalCluster):
    """A cluster on free ports, with data directories created by commands."""

    def __init__(self, directory: Path, size: int = 3) -> None:
        self.ports = free_ports(2 * size)
        """Client ports, then peer ports."""
        super().__init__(directory, self.ports[:size], self.ports[size:])
        self.listed = ",".join(f"{member}={LOOPBACK}:{port}" for member, port in enumerate(self.ports[size:], 1))

    async def create_directories(self, old: LocalCluster, *command: str | Path) -> list[dict[str, Any]]:
        """Run the command for each member, and return the documents that it prints."""
        documents: list[dict[str, Any]] = []
        for member in self.members:
            bootstrap_time: Sequence[str] = ("--bootstrap-time", documents[0]["bootstrap_time"]) if documents else ()
            data = self.directory / f"member-{member}"
            place = ("--id", str(member), "--data", str(data), "--members", self.listed, "--json", *bootstrap_time)
            documents.append((await coord(old, *command, *place)).document)
        return documents
