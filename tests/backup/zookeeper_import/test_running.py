"""The import notices each server of an ensemble that still runs."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from coord.backup.zookeeper_import.ensemble import Ensemble
from coord.backup.zookeeper_import.running import find_running_signs
from tests.backup.zookeeper_import.sample_files import snapshot, written
from tests.backup.zookeeper_import.writing import log_file

QUORUM_PEER = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
STANDALONE = "org.apache.zookeeper.server.ZooKeeperServerMain"


def three_servers(parent: Path, configuration: str = "") -> Ensemble:
    """Return the dataDirs zk1 to zk3, with the dataLogDirs logs1 to logs3. The newest server is the last one."""
    base = snapshot().znode("/zookeeper/config", configuration.encode()).finished()
    directories = [(parent / f"zk{number}", parent / f"logs{number}") for number in (1, 2, 3)]
    for epoch, (data, logs) in enumerate(directories, 1):
        data.mkdir()
        logs.mkdir()
        written(data, {"snapshot.0": base, "currentEpoch": b"%d" % epoch})
        written(logs, {"log.f": log_file()})
    ensemble = Ensemble(directories)
    ensemble.read()
    return ensemble


@contextmanager
def idle_process(directory: Path, arguments: list[str]) -> Iterator[int]:
    """Run a process in `directory` whose command line ends with `arguments`, and yield its pid."""
    command = ["sh", "-c", "echo started; read line", *arguments]
    with subprocess.Popen(command, cwd=directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        yield process.pid


@pytest.mark.needs_linux("/proc")
@pytest.mark.parametrize(
    "arguments",
    [
        [QUORUM_PEER, "zoo.cfg"],
        [STANDALONE, "zoo.cfg"],
        [STANDALONE, "2181", "zk2"],
        [STANDALONE, "2181", "zk2", "2000"],
    ],
    ids=["ensemble", "standalone", "port and dataDir", "with a tick time"],
)
def test_idle_server_is_found_by_its_command_line(tmp_path: Path, arguments: list[str]) -> None:
    """The paths are relative, so the same command line in another directory is another server."""
    ensemble = three_servers(tmp_path)
    elsewhere = tmp_path / "elsewhere"
    (elsewhere / "zk2/version-2").mkdir(parents=True)
    for directory in tmp_path, elsewhere:
        (directory / "zoo.cfg").write_text("dataDir=old\ndataDir = zk2 \n#dataDir=comment\ndataLogDir=logs2\n")

    with idle_process(elsewhere, arguments), idle_process(tmp_path, arguments) as pid:
        signs = list(find_running_signs(ensemble, own_ports=()))

    assert signs == [f"process {pid} serves {tmp_path / 'zk2/version-2'}"]


@pytest.mark.needs_linux("file leases")
def test_server_is_found_by_a_log_that_it_began_after_the_reading(tmp_path: Path) -> None:
    ensemble = three_servers(tmp_path)
    log = tmp_path / "logs2/version-2/log.10"

    with log.open("wb"):
        assert list(find_running_signs(ensemble, own_ports=())) == [f"a process has {log} open for writing"]
    assert not list(find_running_signs(ensemble, own_ports=()))


@pytest.mark.parametrize("role", ["participant", "observer"])
def test_any_open_election_port_is_a_sign_unless_the_new_cluster_uses_it(tmp_path: Path, role: str) -> None:
    """The import has no directory of server 4."""
    with socket.create_server(("127.0.0.1", 0)) as election:
        port = election.getsockname()[1]
        ensemble = three_servers(tmp_path, f"server.1=127.0.0.1:1:1\nserver.4=127.0.0.1:1:{port}:{role}")

        (sign,) = find_running_signs(ensemble, own_ports={2281})
        assert f"127.0.0.1:{port}" in sign
        assert not list(find_running_signs(ensemble, own_ports={port}))
