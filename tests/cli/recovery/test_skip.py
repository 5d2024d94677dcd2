"""`coord admin skip`: a cluster serves again after a log entry that no member can apply."""

import subprocess
import sys
from pathlib import Path

import pytest

from coord.core.raft.ready import Persist
from coord.core.raft.types import EntryBatch, Index, MemberId
from coord.core.state.log import commands
from coord.server.storage.files import RealFiles, StoppedFiles
from coord.server.storage.skipped import read_skipped
from coord.server.storage.store import Store
from coord.testing.local.ports import free_ports
from coord_client.sync import connect
from tests.backup.building import OldCluster
from tests.cli.commands import Shell
from tests.core.state import make
from tests.servers import coord_command, serving

pytestmark = [pytest.mark.e2e, pytest.mark.ci]

ONE = MemberId(1)
POISON = make.prune(["/x"])
WITH_DEFECT = """
import runpy
from coord.core.state.machine import Machine

Machine._prune = lambda *_: 1 / 0
runpy.run_module("coord", run_name="__main__")
"""
"""A release of `coord` that fails when it applies `POISON`."""


def add_poison(directory: str) -> int:
    """Append the entry to the log of a stopped member. Returns its index."""
    store = Store.open(RealFiles(directory), ONE)
    try:
        last = store.stored.batches[-1]
        poison = commands.block(ONE, store.incarnation, 1, [POISON])
        run = EntryBatch(Index(last.last + 1), 1, last.term, commands.batch_data(0, 0, [poison]))
        store.write([Persist(1, None, None, [run])])
        return run.first
    finally:
        store.close()


def skip_with_defect(index: int, directory: str, program: str = WITH_DEFECT) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", program, "admin", "skip", str(index), directory, "--yes"]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


def test_only_the_failing_entry_is_skipped(tmp_path: Path) -> None:
    data = str(tmp_path / "data")
    address = f"127.0.0.1:{free_ports(1)[0]}"
    shell = Shell(address)
    serve = [sys.executable, "-c", WITH_DEFECT, *coord_command(address, tmp_path)[3:]]
    with serving(serve, address, tmp_path), connect(address) as client:
        client.create("/a", b"kept")
        acknowledged = client.get("/a").stat.czxid
    index = add_poison(data)

    stopped = subprocess.run(serve, capture_output=True, text=True, timeout=60, check=False)
    assert stopped.returncode == 1
    assert f"cannot apply entry {index} of the log, Prune" in stopped.stderr
    assert f"run `coord admin skip {index} DIRECTORY` for the data directory of each" in stopped.stderr
    unknown = shell.ask("admin", "skip", str(index + 1), data, "--yes")
    assert unknown.code == 1
    assert f"its log has no command at index {index + 1}" in unknown.stderr
    assert "can be applied" in shell.ask("admin", "skip", str(index), data, "--yes").stderr
    assert f"entry {index} fails" in skip_with_defect(acknowledged, data).stderr
    assert read_skipped(StoppedFiles(data)) == []

    skipped = skip_with_defect(index, data)
    assert skipped.returncode == 0
    assert f"member 1, entry {index}: Prune" in skipped.stdout
    assert skip_with_defect(index, data).returncode == 0, "the command is idempotent"

    with serving(serve, address, tmp_path):
        assert shell.coord("get", "/a").text == "kept"
        assert shell.ask("admin", "skip", str(index), data, "--yes").code == 1, "the directory is in use"


def test_failed_write_names_the_directory_and_can_be_repeated(tmp_path: Path) -> None:
    """The directories may be on several disks, and the error of a failed write has no file name."""
    old_cluster = OldCluster()
    data = str(old_cluster.member(tmp_path / "data", ONE, old_cluster.last))
    index = add_poison(data)
    without_room = f"import resource; resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0)){WITH_DEFECT}"

    failed = skip_with_defect(index, data, without_room)

    assert failed.returncode == 1
    assert f"Error: {data}/skipped.json was not written: File too large" in failed.stderr
    assert read_skipped(StoppedFiles(data)) == []
    assert skip_with_defect(index, data).returncode == 0
    assert read_skipped(StoppedFiles(data)) == [index]
