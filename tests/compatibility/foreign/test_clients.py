"""Third-party clients print the same lines with ZooKeeper and with coord."""

import difflib
import shutil
import subprocess
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from pathlib import Path

import pytest
import trio

from tests.compatibility.foreign import clients, servers
from tests.compatibility.foreign.known import KNOWN
from tests.compatibility.foreign.masks import masked
from tests.e2e.clusters import TEST_TIMEOUT

pytestmark = [pytest.mark.e2e, pytest.mark.needs("zookeeper")]

HERE = Path(__file__).parent

Run = Callable[[str], Awaitable[list[str]]]
"""Runs a client on the server at an address, and returns the lines that it prints."""


def scenarios(pattern: str) -> pytest.MarkDecorator:
    """Parametrize a test with the files that match the pattern."""
    paths = sorted(HERE.glob(pattern))
    return pytest.mark.parametrize("scenario", paths, ids=[path.stem for path in paths])


@pytest.fixture(scope="module")
def addresses(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, str]]:
    """Addresses of a ZooKeeper and a coord server."""
    with (
        servers.zookeeper(tmp_path_factory.mktemp("zookeeper")) as zookeeper,
        servers.coord(tmp_path_factory.mktemp("coord")) as coord,
    ):
        yield zookeeper, coord


@pytest.fixture(scope="module")
def classes(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Directory with the compiled Java programs."""
    directory = tmp_path_factory.mktemp("classes")
    clients.compile_java(sorted(HERE.glob("java/*.java")), directory)
    return directory


@pytest.fixture(scope="module")
def modules(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Directory with the node modules, installed as in the lock file."""
    directory = tmp_path_factory.mktemp("node")
    for name in ("package.json", "package-lock.json"):
        shutil.copy(HERE / "node" / name, directory)
    subprocess.run(
        ["npm", "ci", "--no-audit", "--no-fund", "--silent"], cwd=directory, check=True, timeout=TEST_TIMEOUT
    )
    return directory / "node_modules"


async def difference(scenario: str, run: Run, addresses: tuple[str, str]) -> str:
    """A diff of the client's output on both servers; empty if there are only known differences."""
    printed: dict[str, list[str]] = {}

    async def at(address: str) -> None:
        printed[address] = masked(await run(address), address)

    async with trio.open_nursery() as nursery:
        for address in addresses:
            nursery.start_soon(at, address)
    known = {one.zookeeper: one.coord for one in KNOWN if one.scenario == scenario}
    zookeeper, coord = (printed[address] for address in addresses)
    assert known.keys() <= set(zookeeper), "what is known does not show any more"
    expected = [known.get(line, line) for line in zookeeper]
    return "\n".join(difflib.unified_diff(expected, coord, "ZooKeeper", "coord", n=8, lineterm=""))


@scenarios("zkcli/*.txt")
async def test_zkcli_prints_the_same(scenario: Path, addresses: tuple[str, str]) -> None:
    diff = await difference(f"zkcli/{scenario.stem}", partial(clients.zkcli, scenario), addresses)

    assert diff == "", diff


@pytest.mark.needs("zookeeper-bin")
@scenarios("c/*.txt")
async def test_c_client_prints_the_same(scenario: Path, addresses: tuple[str, str]) -> None:
    diff = await difference(f"c/{scenario.stem}", partial(clients.c_client, scenario), addresses)

    assert diff == "", diff


@pytest.mark.needs("ecj")
@scenarios("java/*.java")
async def test_java_program_prints_the_same(scenario: Path, classes: Path, addresses: tuple[str, str]) -> None:
    """Uses ZooKeeper's own jars: the client, and the recipes for locks, elections and queues."""
    diff = await difference(f"java/{scenario.stem}", partial(clients.java, classes, scenario.stem), addresses)

    assert diff == "", diff


@pytest.mark.needs("node")
@scenarios("node/*.js")
async def test_node_program_prints_the_same(scenario: Path, modules: Path, addresses: tuple[str, str]) -> None:
    diff = await difference(f"node/{scenario.stem}", partial(clients.node, scenario, modules), addresses)

    assert diff == "", diff


def test_every_command_of_zkcli_is_in_a_scenario(addresses: tuple[str, str]) -> None:
    """zkCli.sh lists all its commands after an unknown one."""
    command = [clients.ZKCLI, "-server", addresses[0], "help"]
    said = subprocess.run(command, capture_output=True, text=True, check=False, timeout=TEST_TIMEOUT)
    commands = {line.split()[0] for line in said.stderr.splitlines() if line.startswith("\t")}

    tried = {line.split()[0] for path in HERE.glob("zkcli/*.txt") for line in clients.decode_commands(path)}

    assert commands - tried == {"quit"}, "which ends each scenario"
