"""Run a Redis server as a process."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from coord.testing.local.ports import LOOPBACK, free_ports
from tests.servers import wait_while_running


@contextmanager
def running_redis() -> Iterator[str]:
    """Run a server with its default settings, and yield its URL."""
    [port] = free_ports(1)
    command = ["redis-server", "--bind", LOOPBACK, "--port", str(port), "--logfile", "log"]
    probe = ["redis-cli", "-h", LOOPBACK, "-p", str(port), "ping"]

    def is_ready() -> bool:
        return subprocess.run(probe, capture_output=True, check=False).returncode == 0

    with TemporaryDirectory() as home, subprocess.Popen(command, cwd=home) as server:
        try:
            wait_while_running(is_ready, server, Path(home, "log"))
            yield f"redis://{LOOPBACK}:{port}"
        finally:
            server.kill()
