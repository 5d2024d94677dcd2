"""Machines for tests, made of Linux's namespaces."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.packaging.processes import PATH

TOOLS = {"PATH": f"{PATH['PATH']}:/usr/sbin:/sbin"}


@contextmanager
def machine(setup: str) -> Iterator[list[str]]:
    """Create a machine with its own network, mounts and host name. Yield the prefix that runs a command on it."""
    if subprocess.run(["unshare", "--map-root-user", "--net", "--mount", "true"], check=False).returncode != 0:
        pytest.skip("this machine does not allow user namespaces")

    script = f"ip link set lo up; {setup}; echo ready; read end"
    command = ["unshare", "--map-root-user", "--net", "--mount", "--uts", "sh", "-ec", script]
    with subprocess.Popen(command, env=os.environ | TOOLS, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"ready\n"
        yield ["nsenter", f"--target={holder.pid}", "--user", "--preserve-credentials", "--net", "--mount", "--uts"]
