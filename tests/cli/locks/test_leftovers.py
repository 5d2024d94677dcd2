"""The processes that a script leaves running: jobs finish, idle helpers are stopped, and `elect` stops daemons."""

import gzip
import os
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from coord.cli.locks.leftovers import MAX_PAUSE
from tests.cli.commands import TEST_TIMEOUT, Shell, numbers_in
from tests.platform.processes import is_alive
from tests.platform.without.sitecustomize import environment_without
from tests.waiting import wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.needs("bash", "setsid")]
needs_proc = pytest.mark.needs_linux("/proc")
WITHOUT_PROC = environment_without(["proc", "c-functions"])

PYTHON = f"{shlex.quote(sys.executable)} -ISc"
LONG = MAX_PAUSE + 1  # seconds after which a process that counts as idle has been stopped
NOTE_PID = "echo $! >> pids"
COMPUTING = f"{PYTHON} 'import time\nwhile time.process_time() < 60: pass' & {NOTE_PID}"


@dataclass
class Script:
    """A script that runs under coord. It lists its background processes in the file `pids`."""

    process: subprocess.Popen[bytes]
    directory: Path

    @property
    def pids(self) -> list[int]:
        return [int(pid) for pid in numbers_in(self.directory / "pids")]

    def read(self, name: str) -> str:
        return (self.directory / name).read_text()

    def wait(self) -> int:
        return self.process.wait(TEST_TIMEOUT)

    def wait_for_shell(self) -> None:
        """Wait until the script itself has exited, and coord has reaped it."""
        (shell,) = wait_until(lambda: numbers_in(self.directory / "shell"))
        wait_until(lambda: not Path(f"/proc/{shell:.0f}").exists())


@pytest.fixture
def start(coord_address, tmp_path):
    @contextmanager
    def start(command: str, text: str, **variables: str) -> Iterator[Script]:
        shell = Shell(coord_address)
        arguments = [*command.split(), f"/left-{os.urandom(8).hex()}", "--", "bash", "-c", f"echo $$ > shell\n{text}"]
        with (
            (tmp_path / "log").open("w") as log,
            shell.start(*arguments, cwd=tmp_path, stderr=log, env=shell.environment | variables) as process,
        ):
            script = Script(process, tmp_path)
            try:
                yield script
            finally:
                process.kill()
                for pid in filter(is_alive, script.pids):
                    with suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)

    return start


@pytest.mark.ci
@pytest.mark.parametrize("command", ["lock", "once --every 1h", "elect --once"])
def test_job_finishes_before_coord_exits(start, command):
    with start(command, "seq 10 > >(while read row; do echo $row; sleep 0.05; done > rows)") as script:
        assert script.wait() == 0
        assert len(script.read("rows").split()) == 10
        assert "left running" not in script.read("log")


@needs_proc
@pytest.mark.parametrize(
    "job",
    [
        pytest.param(f"{PYTHON} 'import time; end = time.time() + {LONG}\nwhile time.time() < end: pass'", id="CPU"),
        pytest.param(f"for _ in $(seq {LONG + 1:.0f}); do echo row >> rows; sleep 1; done", id="slow writes"),
        pytest.param(
            f"seq {LONG * 5:.0f} | {PYTHON} 'import time\nfor _ in open(0): time.sleep(0.2)'", id="buffered input"
        ),
        pytest.param(f"echo row | (sleep {LONG}; cat > rows)", id="unread input"),
        pytest.param("for _ in 1 2 3 4 5; do seq 10000 > rows; sleep 0.1; done; sleep 3", id="pause after work"),
    ],
)
def test_long_job_finishes_and_keeps_its_helper(start, job):
    with start("lock", f"sleep 100 & {NOTE_PID}; ({job}; kill $(cat pids) && touch done) &") as script:
        assert script.wait() == 0
        assert (script.directory / "done").exists()


@needs_proc
@pytest.mark.parametrize("command", ["lock", "once --every 1h", "elect --once"])
def test_job_that_is_cut_off_is_named_and_fails_the_run(start, command):
    with start(f"{command} --kill-after 1", f"sleep 100 & {NOTE_PID}; {COMPUTING}") as script:
        assert script.wait() == 124

        helper, job = script.pids
        assert f"pid {job})" in script.read("log")
        assert f"pid {helper})" not in script.read("log")
        assert not is_alive(helper)
        assert not is_alive(job)


@needs_proc
@pytest.mark.parametrize(
    "helper",
    [
        "sleep 100",
        "tail -f shell | grep never",
        "for _ in {1..100}; do touch heartbeat; sleep 1; done",
        "for _ in {1..100}; do echo keepalive; sleep 4; done",
        "sleep 100 < <(:)",
        f"{PYTHON} 'import time\nfor _ in range(1000): time.sleep(0.1)'",
    ],
)
def test_idle_helper_is_stopped_and_does_not_fail_the_run(start, helper):
    with start("lock --kill-after 1h", f"{helper} & {NOTE_PID}; sleep 0.2") as script:
        assert script.wait() == 0
        assert not is_alive(script.pids[0])


@needs_proc
def test_compressor_finishes_after_the_helper_that_keeps_its_pipe_open(start):
    with start("lock", f"exec > >(gzip > rows.gz); sleep 100 & {NOTE_PID}; echo row") as script:
        assert script.wait() == 0
        assert gzip.decompress((script.directory / "rows.gz").read_bytes()) == b"row\n"


def test_failed_script_keeps_its_code_and_does_not_wait_for_its_job(start):
    with start("lock --kill-after 1h", f"{COMPUTING}; exit 7") as script:
        assert script.wait() == 7
        assert not is_alive(script.pids[0])


@needs_proc
@pytest.mark.parametrize("command", ["lock", "elect --once"])
@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 124), (signal.SIGINT, -signal.SIGINT)])
def test_signal_cuts_the_job_off(start, command, number, code):
    with start(f"{command} --kill-after 1h", COMPUTING) as script:
        script.wait_for_shell()

        script.process.send_signal(number)

        assert script.wait() == code
        assert not is_alive(script.pids[0])


@needs_proc
def test_signal_for_the_script_does_not_end_its_job(start):
    with start("lock", "(sleep 1; touch done) &") as script:
        script.wait_for_shell()

        script.process.send_signal(signal.SIGUSR1)

        assert script.wait() == 0
        assert (script.directory / "done").exists()


@pytest.mark.needs("ps")
def test_idle_helper_does_not_fail_the_run_without_proc(start):
    with start("lock --kill-after 1h", f"sleep 100 & {NOTE_PID}", **WITHOUT_PROC) as script:
        assert script.wait() == 0
        assert not is_alive(script.pids[0])


@pytest.mark.needs("ps")
def test_loop_finishes_without_proc(start):
    job = f"for _ in $(seq {LONG * 2:.0f}); do sleep 0.5; done; touch done"
    with start("lock", f"({job}) &", **WITHOUT_PROC) as script:
        assert script.wait() == 0
        assert (script.directory / "done").exists()


@pytest.mark.needs("ps")
def test_job_that_is_cut_off_is_named_without_proc(start):
    with start("lock --kill-after 3", COMPUTING, **WITHOUT_PROC) as script:
        assert script.wait() == 124
        assert f"pid {script.pids[0]})" in script.read("log")


def test_process_that_cannot_be_measured_counts_as_a_job(start, tmp_path):
    for program in ("bash", "sleep"):
        (tmp_path / program).symlink_to(shutil.which(program))

    with start("lock --kill-after 0.5", f"sleep 100 & {NOTE_PID}", PATH=str(tmp_path), **WITHOUT_PROC) as script:
        assert script.wait() == 124
        assert not is_alive(script.pids[0])


# It fails to get the lock on the file if another copy is running.
DAEMON = f"""setsid -f {PYTHON} '
import fcntl, os, signal, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
witness = open("witness", "w")
try:
    fcntl.flock(witness, fcntl.LOCK_EX | fcntl.LOCK_NB)
except BlockingIOError:
    open("overlap", "w")
print(os.getpid(), file=open("pids", "a"), flush=True)
print(flush=True)
time.sleep(100)' | read"""
ELECT = "elect --restart-delay 0 --kill-after 0.3"


@needs_proc
@pytest.mark.parametrize("code", [0, 1])
def test_elect_stops_a_daemon_before_the_restart(start, code):
    with start(ELECT, f"{DAEMON}; exit {code}") as script:
        wait_until(lambda: len(script.pids) >= 3)

        assert not (script.directory / "overlap").exists()


@needs_proc
def test_stop_of_elect_ends_the_daemon_of_a_command_that_has_detached_before(start):
    with start(ELECT, f"{DAEMON}; test $(wc -l < pids) = 1 || sleep 100") as script:
        wait_until(lambda: len(script.pids) == 2)

        script.process.terminate()

        assert script.wait() == 0
        assert not any(map(is_alive, script.pids))
