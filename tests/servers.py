"""Run a single coord or ZooKeeper as a process."""

import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from coord.admin.four_letter_words import ask
from coord_protocol.address import Address
from tests.java import SHORT_LIVED
from tests.requirements import JARS, ZOOKEEPER_JAR
from tests.waiting import wait_until

SERVER_KINDS = ["coord", pytest.param("zookeeper", marks=pytest.mark.needs("zookeeper"))]
"""Parameters of a test that runs against both servers, with the fixture `coord_address` or `zookeeper_address`."""


def zookeeper_command(
    directory: Path,
    address: str,
    *options: str,
    settings: Mapping[str, str] | None = None,
    jars: str = ZOOKEEPER_JAR,
) -> list[str]:
    """The command that starts a standalone ZooKeeper with its data in `directory`.

    `options`: options for Java; `settings`: more lines of `zoo.cfg`; `jars`: classpath of another release than
    Debian's.
    """
    lines = {
        "dataDir": str(directory),
        "clientPort": str(Address.parse(address).port),
        "clientPortAddress": "127.0.0.1",
        "tickTime": "2000",
        "maxClientCnxns": "0",
        "admin.enableServer": "false",
        "4lw.commands.whitelist": "srvr",
        "extendedTypesEnabled": "true",
        # Without this provider, ACLs with SASL users are invalid.
        "authProvider.1": "org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
        **(settings or {}),
    }
    configuration = directory / "zoo.cfg"
    configuration.write_text("".join(f"{key}={value}\n" for key, value in lines.items()))
    return ["java", *SHORT_LIVED, "-Xmx512m", *options, *zookeeper_arguments(configuration, jars)]


def zookeeper_arguments(configuration: Path, jars: str = ZOOKEEPER_JAR) -> list[str]:
    """Return the last arguments of a `java` command that runs a ZooKeeper server, which logs its errors to stderr."""
    logger = JARS / "slf4j-simple.jar"  # without a logger, a ZooKeeper that cannot start exits without a reason
    return [
        "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
        *("-cp", f"{logger}:{jars}"),
        *("org.apache.zookeeper.server.quorum.QuorumPeerMain", str(configuration)),
    ]


def delete_empty_zookeeper_logs(directory: Path) -> None:
    """Repair the data directory of a killed ZooKeeper, so that it can restart.

    A kill between the creation of a transaction log and the write of its header leaves an empty file, with which
    ZooKeeper 3.8.0 does not start (ZOOKEEPER-2332).
    """
    for log in directory.glob("version-2/log.*"):
        if log.stat().st_size == 0:
            log.unlink()


@contextmanager
def serving(command: Sequence[str], address: str, directory: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run a server process for the duration of the scope. Waits until it answers `srvr` as a single server."""
    with open(directory / "log", "wb") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:
            wait_while_running(lambda: is_alone(address), process, directory / "log")
            yield process
        finally:
            process.kill()


def is_alone(address: str) -> bool:
    """Whether the server is standalone, or the leader of a cluster of one, as a ZooKeeper with reconfig is."""
    try:
        srvr = ask(address, "srvr")
    except OSError:
        return False
    return "Mode: standalone" in srvr or "Mode: leader" in srvr


def wait_while_running(condition: Callable[[], bool], process: subprocess.Popen[bytes], log: Path) -> None:
    """Wait until `condition` is true. Fails at once, with the process's log, if the process ends before that."""

    def is_reached() -> bool:
        if condition():
            return True
        assert process.poll() is None, log.read_text(errors="replace")
        return False

    wait_until(is_reached, pause=0.05)  # many conditions open a connection


def coord_command(address: str, directory: Path, *options: str) -> list[str]:
    data = str(directory / "data")
    return [sys.executable, "-m", "coord", "serve", "--client", address, "--data", data, *options]
