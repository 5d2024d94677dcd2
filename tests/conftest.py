"""Fixtures for several packages: a new coord for each test, one ZooKeeper for all, and an artificial feature level."""

import gc
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

import coord
from coord.local.ports import free_ports
from coord.server.configuration.environment import VARIABLES
from coord.tree.commands import CONTAINER, CommandKind
from coord.tree.feature_levels import FEATURE_LEVELS, LATEST_FEATURE_LEVEL, FeatureLevel
from coord_client.four_letter_words import ask
from coord_client.profiles.settings import OPTIONS
from coord_protocol.address import Address
from tests.bench.kinds import ZOOKEEPER_JAR
from tests.e2e.clusters import TEST_TIMEOUT
from tests.java import SHORT_LIVED

SERVER_KINDS = ["coord", pytest.param("zookeeper", marks=pytest.mark.needs("zookeeper"))]
"""Parameters of a test that runs against both servers, with the fixture `coord_address` or `zookeeper_address`."""

settings.register_profile("busy machine", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("busy machine")  # other tests run at the same time


def pytest_configure() -> None:
    # A shell that starts pytest in the background ignores SIGINT, and all programs that the tests interrupt would
    # inherit that.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    # The tests start a thousand processes. Without the bytecode cache, which many images disable, each would compile
    # all modules.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    sys.dont_write_bytecode = False
    gc.set_threshold(20_000, 10, 10)  # the collection creates a million objects, and frees few of them
    for name in (*VARIABLES, *(f"COORD_{option.upper()}" for option in OPTIONS)):
        os.environ.pop(name, None)  # servers and commands of the tests must not use the developer's cluster or data


def pytest_collection_finish() -> None:
    """Keep the garbage collector away from the modules and the thousands of tests, which live until the end."""
    gc.freeze()


@pytest.fixture
def coord_address(coord_server: coord.EmbeddedServer) -> str:
    """`host:port` of a new coord server."""
    return coord_server.address


@pytest.fixture
def next_level(monkeypatch: pytest.MonkeyPatch) -> int:
    """Define a level after the newest one, as the next release would. Changes of members and containers need it."""
    kinds, modes = frozenset({CommandKind.CHANGE_MEMBERS}), frozenset({CONTAINER})
    for number, level in list(FEATURE_LEVELS.items()):
        monkeypatch.setitem(FEATURE_LEVELS, number, FeatureLevel(level.text, level.kinds - kinds, level.modes - modes))
    monkeypatch.setitem(FEATURE_LEVELS, LATEST_FEATURE_LEVEL + 1, FeatureLevel("for tests", kinds, modes))
    return LATEST_FEATURE_LEVEL + 1


@pytest.fixture(scope="session")
def zookeeper_address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """`host:port` of a standalone Debian ZooKeeper. Each test uses its own paths."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    directory = tmp_path_factory.mktemp("zookeeper")
    with serving(zookeeper_command(directory, address), address, directory):
        yield address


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
    return [
        *("java", *SHORT_LIVED, "-Xmx512m"),
        *(f"-Dzookeeper.log.dir={directory}", "-Dzookeeper.root.logger=WARN,CONSOLE", *options),
        *("-cp", f"/etc/zookeeper/conf:{jars}"),
        *("org.apache.zookeeper.server.quorum.QuorumPeerMain", str(configuration)),
    ]


@contextmanager
def serving(command: Sequence[str], address: str, directory: Path) -> Iterator["subprocess.Popen[bytes]"]:
    """Run a server process for the duration of the scope. Waits until it answers `srvr` as a single server."""
    with open(directory / "log", "wb") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:
            wait_until(lambda: is_alone(address), process, directory / "log")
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


def wait_until(condition: Callable[[], bool], process: subprocess.Popen[bytes], log: Path) -> None:
    """Wait until `condition` is true. Fails with the process's log if it ends or TEST_TIMEOUT is over."""
    end = time.monotonic() + TEST_TIMEOUT
    while not condition():
        assert process.poll() is None, log.read_text(errors="replace")
        assert time.monotonic() < end, "the server does not serve"
        time.sleep(0.05)
