"""A temporary PostgreSQL server for tests with the mark `needs("postgresql")`."""

import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from tempfile import TemporaryDirectory

from tests.requirements import POSTGRESQL
from tests.waiting import wait_until


@contextmanager
def running_postgresql() -> Iterator[str]:
    """Run a new server that listens only on a Unix socket, and yield the socket's directory."""
    user = "postgres" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root
    with TemporaryDirectory() as home:  # another user cannot enter `tmp_path`
        if user is not None:
            shutil.chown(home, user)
        subprocess.run([POSTGRESQL / "initdb", "-N", "-U", "postgres", home], user=user, cwd=home, check=True)
        command = [str(POSTGRESQL / "postgres"), "-F", "-D", home, "-k", home, "-h", ""]
        with subprocess.Popen(command, user=user, cwd=home) as server:
            try:
                wait_until(lambda: subprocess.call([POSTGRESQL / "pg_isready", "-h", home]) == 0, "PostgreSQL is ready")
                yield home
            finally:
                server.send_signal(signal.SIGINT)
