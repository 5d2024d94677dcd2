"""Measure the pause of a migration: from the stop of ZooKeeper to the first write in coord.

    python -m tests.bench.migration [--znodes 100000] [--members 3]

The files of three ZooKeepers are generated. Each new member prepares from all three, as the guide says. Then the
logs grow, and the clock starts. The time for stopping ZooKeeper and for copying its files is not included.

All members share this machine. With a core for each member, the pause is one member's CPU time plus an election.
"""

import os
import subprocess
import sys
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import click

from coord.testing.local.ports import LOOPBACK
from tests.backup.zookeeper_import.writing import SnapshotFile, entry, log_file, set_data
from tests.bench.ensembles import Ensemble, Layout
from tests.bench.kinds import Coord
from tests.bench.machine import environment_with_bytecode
from tests.platform.processes import cpu_of

GOAL_SECONDS: Final = 3.0  # for 100,000 znodes
SESSIONS: Final = 1000
SIBLINGS: Final = 1000
VALUE: Final = bytes(100)
SET_DATA: Final = 5
PREPARED_WRITES: Final = 20_000
LATER_WRITES: Final = 2000
LOG_BYTES: Final = 64 * 1024 * 1024  # ZooKeeper's preAllocSize


class Imported(Coord):
    """Members that start from their imported directories."""

    def command(self, layout: Layout, number: int) -> list[str]:
        return [*self.program, "--data", str(layout.of(number)), "--client", str(layout.addresses[number])]


def snapshot_with(znodes: int) -> bytes:
    """Return a snapshot with this many znodes. Each session owns one of them."""
    sessions = [(1 << 56) + number for number in range(SESSIONS)]
    whole = SnapshotFile(dict.fromkeys(sessions, 30_000)).znode("/").znode("/zookeeper").znode("/zookeeper/quota")
    header = len(SnapshotFile().content)
    parts = [whole.content]
    for number in range(znodes):
        parent, child = divmod(number, SIBLINGS)
        path = f"/parent-{parent}/child-{child}" if child else f"/parent-{parent}"
        owner = sessions.pop() if child and sessions else 0
        parts.append(SnapshotFile().znode(path, VALUE, owner=owner).content[header:])
    whole.content = b"".join(parts)
    return whole.finished()


def write_logs(directories: Sequence[Path], writes: int) -> None:
    entries = (entry(zxid, SET_DATA, set_data("/parent-0", VALUE, zxid)) for zxid in range(1, writes + 1))
    content = log_file(*entries)
    for directory in directories:
        with open(os.open(directory / "version-2" / "log.1", os.O_WRONLY | os.O_CREAT), "wb") as file:
            file.write(content)
            file.truncate(LOG_BYTES)


def write_zookeepers(parent: Path, znodes: int) -> list[Path]:
    directories = [parent / f"zk{number}" for number in (1, 2, 3)]
    snapshot = snapshot_with(znodes)
    for number, directory in enumerate(directories, 1):
        (directory / "version-2").mkdir(parents=True)
        (directory / "myid").write_text(str(number))
        (directory / "version-2" / "currentEpoch").write_text("0")
        (directory / "version-2" / "snapshot.0").write_bytes(snapshot)
    write_logs(directories, PREPARED_WRITES)
    return directories


def start_imports(layout: Layout, sources: Sequence[Path], stopped: Path) -> list[subprocess.Popen[str]]:
    members = ",".join(f"{member}={LOOPBACK}:{port}" for member, port in enumerate(layout.peer_ports, 1))
    command = [
        sys.executable,
        "-m",
        "coord",
        "admin",
        "migrate",
        *map(str, sources),
        "--prepare-until",
        str(stopped),
        "--members",
        members,
    ]
    command += ["--bootstrap-time", datetime.now(UTC).isoformat()]
    return [
        subprocess.Popen(
            [*command, "--id", str(number + 1), "--data", str(layout.of(number))],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
            env=environment_with_bytecode(),
        )
        for number in range(len(layout.peer_ports))
    ]


def children_cpu() -> float:
    """CPU time of the child processes that have ended."""
    return os.times().children_user + os.times().children_system


@click.command()
@click.option("--znodes", default=100_000, show_default=True)
@click.option("--members", default=3, show_default=True)
def main(znodes: int, members: int) -> None:
    with Ensemble(Imported(), members) as cluster:
        sources, stopped = write_zookeepers(cluster.layout.directory, znodes), cluster.layout.directory / "stopped"
        imports = start_imports(cluster.layout, sources, stopped)
        try:
            for process in imports:
                assert process.stderr is not None
                line = process.stderr.readline()
                assert line.startswith("prepared"), line
            write_logs(sources, PREPARED_WRITES + LATER_WRITES)
            cpu_before = children_cpu() + sum(cpu_of(process.pid) for process in imports)
        finally:
            stopped.touch()
        begin = time.monotonic()
        for process in imports:
            errors = process.communicate()[1]
            assert process.returncode == 0, errors
        importing, import_cpu = time.monotonic() - begin, children_cpu() - cpu_before
        starting = cluster.start()
        start_cpu = cluster.cpu_seconds()
    click.echo(f"{znodes:,} znodes, {members} members on {os.cpu_count()} cores; CPU time is for each member")
    for step, seconds, cpu in (
        ("rest of the import", importing, import_cpu),
        ("start and election", starting, start_cpu),
        ("pause", importing + starting, import_cpu + start_cpu),
    ):
        click.echo(f"{step:<20}{seconds:5.2f} s   CPU time {cpu / members:5.2f} s")
    click.echo(f"goal: a pause of {GOAL_SECONDS:g} s for 100,000 znodes")


if __name__ == "__main__":
    main()
