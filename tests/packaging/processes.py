"""Run the commands of the image and of the chart as local processes."""

import json
import os
import re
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
PATH = {"PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin"}


def new_network() -> str:
    """Return the first three numbers of loopback addresses that no other test uses."""
    return "127.{}.{}".format(*divmod(free_ports(1)[0], 256))


def image_command(instruction: str) -> list[str]:
    """Return the command of an instruction in the Dockerfile, with the checkout's copy of the image's settings."""
    dockerfile = (PACKAGING / "Dockerfile").read_text().replace("\\\n", "")
    ((source, target),) = re.findall(r"^COPY (\S+\.toml) (\S+)$", dockerfile, re.MULTILINE)
    (text,) = re.findall(rf"^{instruction} .*?(\[.*\])$", dockerfile, re.MULTILINE)
    return without_init(json.loads(text.replace(target, str(ROOT / source))))


def without_init(command: list[str]) -> list[str]:
    """Remove tini, which only process 1 needs."""
    return command[2:] if command[:2] == ["tini", "--"] else command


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
