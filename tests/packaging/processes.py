"""Run servers and commands as local processes."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from coord.testing.local.ports import free_ports
from tests.docs.reader import ROOT
from tests.e2e.clusters import TEST_TIMEOUT
from tests.servers import wait_while_running

PACKAGING = ROOT / "coord" / "packaging"
IMAGE_SETTINGS = str(PACKAGING / "container.toml")
HEALTH_CHECK = ("python", "-m", "coord.packaging.healthcheck")
PATH = {"PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin"}


def new_network() -> str:
    """Return the first three numbers of loopback addresses that no other test uses."""
    return "127.{}.{}".format(*divmod(free_ports(1)[0], 256))


@dataclass(frozen=True)
class Server:
    process: subprocess.Popen[bytes]
    log: Path

    def until(self, condition: Callable[[], bool]) -> None:
        wait_while_running(condition, self.process, self.log)

    def until_logged(self, text: str) -> None:
        self.until(lambda: text in self.log.read_text())

    def stop(self) -> None:
        self.process.terminate()
        assert self.process.wait(TEST_TIMEOUT) == 0, self.log.read_text()


@contextmanager
def started(command: Sequence[str], variables: Mapping[str, str], log: Path) -> Iterator[Server]:
    with (
        log.open("wb") as file,
        subprocess.Popen(
            command, env={**os.environ, **PATH, **variables}, cwd=log.parent, stdout=file, stderr=file
        ) as process,
    ):
        try:
            yield Server(process, log)
        finally:
            process.kill()


def finished(
    command: Sequence[str], variables: Mapping[str, str], directory: Path | None = None
) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, **PATH, **variables}
    return subprocess.run(
        command, env=environment, cwd=directory, capture_output=True, text=True, timeout=TEST_TIMEOUT, check=False
    )
