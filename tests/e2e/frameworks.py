"""Run the programs in examples/frameworks, with their files in the current directory."""

import os
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

from tests.e2e.clusters import TEST_TIMEOUT
from tests.servers import wait_while_running

EXAMPLES = Path(__file__).parents[2] / "examples" / "frameworks"


@contextmanager
def running(
    command: str, *descriptors: int, stop: int = signal.SIGTERM, may_fail: bool = False
) -> Iterator[Callable[[Callable[[], bool]], None]]:
    """Run a Python module, and yield a function that waits for a condition. Only `may_fail` allows a traceback."""
    log = Path("log")
    arguments = [sys.executable, "-m", *shlex.split(command)]
    with (
        log.open("ab") as file,
        subprocess.Popen(arguments, stdout=file, stderr=file, pass_fds=descriptors, process_group=0) as process,
    ):
        try:
            yield lambda condition: wait_while_running(condition, process, log)
        finally:
            os.killpg(process.pid, stop)
    assert may_fail or "Traceback" not in log.read_text()


def post(listener: socket.socket, path: str) -> str:
    host, port = listener.getsockname()
    with closing(HTTPConnection(host, port, timeout=TEST_TIMEOUT)) as connection:
        connection.request("POST", path)
        return connection.getresponse().read().decode()


def get_status(listener: socket.socket, path: str) -> int:
    host, port = listener.getsockname()
    with closing(HTTPConnection(host, port, timeout=TEST_TIMEOUT)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status
