"""The processes of an application, and how a test observes them."""

import json
import logging
import shutil
import subprocess
import time
import urllib.request
from collections.abc import Callable, Sequence
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path
from typing import Any, Final

import psutil

from coord.testing.local.ports import LOOPBACK
from tests.bench.machine import environment_with_bytecode
from tests.waiting import wait_until

WAIT_TIMEOUT: Final = 180.0  # seconds; several JVMs start on a busy machine
HTTP_TIMEOUT: Final = 20.0  # seconds; a slow answer on a busy machine must not count as an outage
POLL_PAUSE: Final = 0.25

log: Final = logging.getLogger("tests.apps")
_opener: Final = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Host:
    """One machine of an application: a directory, and a process with its descendants."""

    def __init__(self, directory: Path, user: str | None = None) -> None:
        """`user`: the user and group that run the process, if not the current ones."""
        directory.mkdir()
        if user:
            shutil.chown(directory, user, user)
        self.directory = directory
        self.output = directory / "output.log"
        self._user = user
        self._process: subprocess.Popen[bytes] | None = None

    def write(self, name: str, text: str) -> Path:
        """Create a file in the host's directory."""
        (self.directory / name).write_text(text)
        return self.directory / name

    def start(self, command: Sequence[str | Path], **variables: str) -> None:
        """Start the process. `variables` are added to its environment."""
        self._command, self._variables = command, variables
        with self.output.open("ab") as output:
            self._process = subprocess.Popen(
                command,
                cwd=self.directory,
                env=environment_with_bytecode() | {"PYTHONUNBUFFERED": "1"} | variables,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                user=self._user,
                group=self._user,
                extra_groups=[] if self._user else None,
                start_new_session=True,  # a Ctrl-C must not end it before `kill` has found its descendants
            )

    def ensure_running(self) -> None:
        """Start the process again if it has ended, as a service manager does."""
        if not self.is_running():
            self.start(self._command, **self._variables)

    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def processes(self) -> list[psutil.Process]:
        """Return the process and its descendants; none if it has ended."""
        if self._process is None or not self.is_running():
            return []
        main = psutil.Process(self._process.pid)
        return [main, *main.children(recursive=True)]

    def connections(self) -> set[tuple[int, int]]:
        """Return the local and the remote port of each established TCP connection."""
        found = []
        for process in self.processes():
            with suppress(psutil.Error):  # it has ended meanwhile
                found += process.net_connections("tcp")
        return {(each.laddr.port, each.raddr.port) for each in found if each.status == psutil.CONN_ESTABLISHED}

    def kill(self) -> None:
        """Send SIGKILL to all processes."""
        for process in self.processes():
            with suppress(psutil.NoSuchProcess):
                process.kill()
        if self._process is not None:
            self._process.wait()


def expect[T](what: str, condition: Callable[[], T | None]) -> T:
    """Wait for a step of an application, and log its duration. Return the first true value of `condition`."""
    begin = time.monotonic()
    value = wait_until(condition, what, timeout=WAIT_TIMEOUT, pause=POLL_PAUSE)
    log.info("%s (%.1f s)", what, time.monotonic() - begin)
    return value


def request(port: int, path: str, body: bytes | None = None) -> str | None:
    """Return the body of an HTTP response, or None if the request fails or its status is an error."""
    try:
        with _opener.open(f"http://{LOOPBACK}:{port}{path}", body, HTTP_TIMEOUT) as response:
            return str(response.read().decode())
    except OSError, HTTPException:
        return None


def get_json(port: int, path: str) -> Any:
    """Return the JSON object at an HTTP address; an empty one if the request fails or the response is not JSON."""
    try:
        return json.loads(request(port, path) or "")
    except ValueError:
        return {}
