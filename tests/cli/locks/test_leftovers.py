"""The processes that a script leaves running: they end or fail the run, and `elect` stops daemons."""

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

from tests.cli.commands import TEST_TIMEOUT, Shell, numbers_in
from tests.platform.processes import is_alive
from tests.platform.without.sitecustomize import environment_without
from tests.waiting import wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.needs("bash", "setsid")]
needs_proc = pytest.mark.needs_linux("/proc")
WITHOUT_PROC = environment_without(["proc", "c-functions"])

PYTHON = f"{shlex.quote(sys.executable)} -ISc"
COMMANDS = ["lock", "once --every 1h", "elect --once"]
NOTE_PID = "echo $! >> pids"
COMPUTING = f"{PYTHON} 'import time\nwhile time.process_time() < 60: pass' & {NOTE_PID}"
HELPER = f"tail -f /dev/null & {NOTE_PID}"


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
@pytest.mark.parametrize("command", COMMANDS)
def test_job_finishes_before_coord_exits(start, command):
    with start(command, "seq 10 > >(while read row; do echo $row; sleep 0.05; done > rows)") as script:
        assert script.wait() == 0
        assert len(script.read("rows").split()) == 10
        assert "left running" not in script.read("log")


def test_stalled_pipeline_finishes(start):
    with start("lock", "{ seq 3; sleep 6; seq 3; } | gzip > rows.gz &") as script:
        assert script.wait() == 0
        assert len(gzip.decompress((script.directory / "rows.gz").read_bytes()).split()) == 6


@pytest.mark.needs("ps")
@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize("leftover", [COMPUTING, HELPER, f"(sleep 100; :) & {NOTE_PID}"], ids=["job", "idle", "shell"])
def test_leftover_that_is_cut_off_is_named_and_fails_the_run(start, command, leftover):
    with start(f"{command} --kill-after 0.5", f"sleep 100 & {NOTE_PID}; {leftover}") as script:
        assert script.wait() == 124

        sleep, job = script.pids
        assert f"pid {job})" in script.read("log")
        assert f"pid {sleep})" not in script.read("log")
        assert "--stop-leftovers-after" in script.read("log")
        assert "`wait`" in script.read("log")
        assert not any(map(is_alive, script.pids))


@pytest.mark.parametrize("command", COMMANDS)
def test_option_stops_a_helper_silently_after_a_job_that_outlasts_kill_after(start, command):
    options = "--kill-after 0.5 --stop-leftovers-after 3"
    with start(f"{command} {options}", f"{HELPER}; (sleep 1; touch done) &") as script:
        assert script.wait() == 0
        assert (script.directory / "done").exists()
        assert "left running" not in script.read("log")
        assert not is_alive(script.pids[0])


@needs_proc
@pytest.mark.parametrize("options", ["--kill-after 0", "--stop-leftovers-after 0"])
def test_daemon_has_time_to_detach_without_a_wait(start, options):
    with start(f"lock {options}", f"(sleep 0.05; exec setsid sleep 100) & {NOTE_PID}") as script:
        assert script.wait() == 0
        assert is_alive(script.pids[0])


@needs_proc
@pytest.mark.parametrize("kill_after", ["0", "1h"])
def test_orphaned_sleep_neither_delays_nor_fails_the_run(start, kill_after):
    with start(f"lock --kill-after {kill_after}", f"trap '' TERM; sleep 1000 & {NOTE_PID}") as script:
        assert script.wait() == 0
        assert script.read("log") == ""
        assert not is_alive(script.pids[0])


def test_orphaned_sleep_keeps_the_input_of_a_job_open(start):
    with start("lock", "(exec sleep 3) | { read -t 1; test $? -gt 128 && touch done; } &") as script:
        assert script.wait() == 0
        assert (script.directory / "done").exists()


@needs_proc
def test_compressor_finishes_after_the_sleep_that_keeps_its_pipe_open(start):
    with start("lock --kill-after 3", f"exec > >(gzip > rows.gz); sleep 100 & {NOTE_PID}; echo row") as script:
        assert script.wait() == 0
        assert gzip.decompress((script.directory / "rows.gz").read_bytes()) == b"row\n"


def test_failed_script_keeps_its_code_and_does_not_wait_for_its_job(start):
    with start("lock --kill-after 1h", f"{COMPUTING}; exit 7") as script:
        assert script.wait() == 7
        assert not is_alive(script.pids[0])


@needs_proc
@pytest.mark.parametrize("command", ["lock", "lock --stop-leftovers-after 1h", "elect --once"])
@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 124), (signal.SIGINT, -signal.SIGINT)])
def test_signal_cuts_the_job_off(start, command, number, code):
    with start(f"{command} --kill-after 1h", COMPUTING) as script:
        script.wait_for_shell()

        script.process.send_signal(number)

        assert script.wait() == code
        assert f"pid {script.pids[0]})" in script.read("log")
        assert "--stop-leftovers-after" not in script.read("log")
        assert not is_alive(script.pids[0])


@needs_proc
def test_signal_for_the_script_does_not_end_its_job(start):
    with start("lock", "(sleep 1; touch done) &") as script:
        script.wait_for_shell()

        script.process.send_signal(signal.SIGUSR1)

        assert script.wait() == 0
        assert (script.directory / "done").exists()


@pytest.mark.needs("ps")
def test_orphaned_sleep_does_not_fail_the_run_without_proc(start):
    with start("lock --kill-after 0.5", f"sleep 100 & {NOTE_PID}", **WITHOUT_PROC) as script:
        assert script.wait() == 0
        assert not is_alive(script.pids[0])


@pytest.mark.needs("ps")
def test_job_that_is_cut_off_is_named_without_proc(start):
    with start("lock --kill-after 0.5", COMPUTING, **WITHOUT_PROC) as script:
        assert script.wait() == 124
        assert f"pid {script.pids[0]})" in script.read("log")


def test_process_that_cannot_be_named_fails_the_run(start, tmp_path):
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
