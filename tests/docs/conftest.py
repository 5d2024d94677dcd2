"""The environment of a reader: packages that a page names, built from this checkout, and nothing else of it."""

import os
import shlex
import shutil
import sys
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path

import pytest

from coord.testing.local.ports import free_ports
from tests.docs.reader import FULL_INSTALLATION, Environment, uv
from tests.servers import serving


@pytest.fixture(scope="session")
def install(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Environment]:
    """Run a `pip install` command in a new virtual environment, and return the variables of a shell that uses it."""
    directory = tmp_path_factory.mktemp("installed")
    uv("build", "--all-packages", "--wheel", "--out-dir", directory)
    (client,), (server,) = directory.glob("coord_client-*.whl"), directory.glob("coord-*.whl")
    wheels: dict[str, str | Path] = {"./client": client, ".": server}
    # The versions of the lock file: a new release of another package must not break the tests.
    versions = directory / "versions"
    uv("export", "--frozen", "--group", "ci", "--no-hashes", "--no-emit-workspace", "--output-file", versions)

    @cache
    def installed(*packages: str) -> Environment:
        scripts = tmp_path_factory.mktemp("environment") / "bin"
        uv("venv", "--python", sys.executable, scripts.parent)
        uv("pip", "install", "--python", scripts / "python", "--constraints", versions,
           *(wheels.get(package, package) for package in packages))  # fmt: skip
        return os.environ | {"PATH": f"{scripts}:/usr/bin:/bin", "HOME": str(directory)}

    return lambda command: installed(*shlex.split(command, comments=True)[2:])


@pytest.fixture(scope="session")
def network() -> str:
    """The first three numbers of loopback addresses that no other test run uses, such as `127.78.32`.

    With an address of its own, a server can have the port that the documentation names.
    """
    return "127.{}.{}".format(*divmod(free_ports(1)[0], 256))


@pytest.fixture
def server(
    install: Callable[[str], Environment], network: str, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[str]:
    """`host:port` of a server that is installed and started as the pages say."""
    coord = shutil.which("coord", path=install(FULL_INSTALLATION)["PATH"])
    assert coord is not None
    address, directory = f"{network}.1:2181", tmp_path_factory.mktemp("server")
    with serving([coord, "serve", "--client", address, "--data", str(directory / "data")], address, directory):
        yield address
