"""A throwaway machine with Docker or Kubernetes, on which tests run the blocks of the deployment guide."""

import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import pytest

from tests.docs.reader import BLOCK, ROOT, SITE, Environment, run, shell_environment
from tests.requirements import IMAGES
from tests.waiting import wait_until

SCRIPTS: Final = Path(__file__).parent
NAMESPACES: Final = ("--ipc", "--mount", "--net", "--pid", "--uts")
STEP_TIMEOUT: Final = 300  # seconds; reached only by a failing test


def guide_blocks(heading: str) -> list[str]:
    """Return the shell blocks between this heading of the deployment guide and the next heading."""
    page = (SITE / "guides/deployment.md").read_text()
    (section,) = [text for text in re.split(r"(?m)^##+ ", page) if text.startswith(f"{heading}\n")]
    return [block["text"] for block in BLOCK.finditer(section) if block["language"] == "sh"]


@dataclass(frozen=True)
class Host:
    init_pid: int
    directory: Path
    environment: Environment

    def run(self, script: str) -> str:
        """Run a script in which each command must succeed, and return its output."""
        code, output = self._run(script)
        assert code == 0, f"{script}\n{output}"
        return output.strip()

    def until(self, script: str) -> None:
        """Repeat a script until it succeeds."""
        wait_until(lambda: self._run(script)[0] == 0, script, timeout=STEP_TIMEOUT, pause=1)

    def _run(self, script: str) -> tuple[int, str]:
        enter = ["nsenter", f"--target={self.init_pid}", "--wd", *NAMESPACES]
        return run([*enter, "bash", "-eo", "pipefail", "-c", script], self.environment, self.directory, STEP_TIMEOUT)


@contextmanager
def open_host(setup_script: str, directory: Path, *, dns_ttl: int = 0) -> Iterator[Host]:
    """Start a machine with a script of this package. The daemons write their logs into `directory`.

    Kubernetes' name server caches each answer for `dns_ttl` seconds.
    """
    if subprocess.run(["unshare", *NAMESPACES, "true"], capture_output=True, check=False).returncode != 0:
        pytest.skip("a container engine needs root, with the right to create namespaces")

    (directory / "coord").symlink_to(ROOT / "coord")  # the guide's commands begin in a checkout
    environment = {
        **shell_environment(),
        "DNS_TTL": str(dns_ttl),
        "IMAGES": str(IMAGES),
        "KUBECONFIG": "/etc/kubernetes/super-admin.conf",
    }
    # When the script ends, the kernel kills all processes of the machine. `read` also ends it if pytest dies.
    script = '{ . "$0/isolate.sh"; . "$0/$1"; } > setup.log 2>&1; echo ready; read end'
    command = ["unshare", *NAMESPACES, "--kill-child", "--mount-proc"]
    command += ["bash", "-ec", script, str(SCRIPTS), setup_script]
    with subprocess.Popen(
        command, cwd=directory, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as unshare:
        try:
            assert unshare.stdout is not None
            assert unshare.stdout.readline() == b"ready\n", (directory / "setup.log").read_text()
            init_pid = int(subprocess.check_output(["pgrep", "--parent", str(unshare.pid)]))
            yield Host(init_pid, directory, environment)
        finally:
            unshare.kill()


def find_warnings(log: str) -> list[str]:
    """Return the lines of a server's log on which an operator would alert."""
    assert "INFO" in log, log
    return [line for line in log.splitlines() if re.search("WARNING|ERROR|CRITICAL", line)]
