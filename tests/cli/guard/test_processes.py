"""The three rules by which `coord lock`, `elect` and `once` stop their work, for scripts of many shapes."""

import os
import shlex
import signal
import subprocess
import sysconfig
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from coord.cli.guard.processes import ENDING_SIGNALS, Work
from coord_client.sync import Client, connect
from tests.cli.commands import TEST_TIMEOUT, Shell, numbers_in
from tests.client.relay import Relay, relaying
from tests.docs.reader import SITE
from tests.platform.processes import children_of, is_alive
from tests.waiting import wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.needs("bash", "setsid"), pytest.mark.needs_linux("/proc")]


@pytest.fixture(autouse=True)
def python_on_path(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", sysconfig.get_path("scripts"), prepend=os.pathsep)


QUIET_TIME = 0.5  # seconds in which a wrong signal or release would happen; longer than the guard's DETACH_TIME

# It counts its SIGTERMs, and runs until the test deletes its file.
TOOL = """
import os, signal, sys, time
def note(kind, number):
    with open(f"{sys.argv[0]}.{kind}", "a") as file:
        print(number, file=file)
signal.signal(signal.SIGTERM, lambda number, frame: note("signals", number))
note("pid", os.getpid())
while os.path.exists(sys.argv[0]):
    time.sleep(0.01)
"""


def python(program: str) -> str:
    return shlex.join(["python", "-c", f"import signal, threading; from subprocess import Popen, run; {program}"])


DETACHED_TOOL = "['python', 'tool'], start_new_session=True"
FORWARDING = "signal.signal(signal.SIGTERM, lambda *_: child.terminate())"
SCRIPTS = {
    "direct": "exec python tool",
    "script": "python tool",
    "pipeline": "python tool | cat",
    "timeout": "timeout 100 python tool",
    "set -m": "set -m; python tool & wait",
    "new session": python(f"run({DETACHED_TOOL})"),
    "thread": python(f"threading.Thread(target=lambda: run({DETACHED_TOOL})).start()"),
    "forwarder": python(f"{FORWARDING}; child = Popen({DETACHED_TOOL}); child.wait()"),
    "forwarder with an orphan": python(
        f"{FORWARDING}; child = Popen('(python helper &); exec python tool', shell=True, process_group=0); child.wait()"
    ),
    "script that outlives its runner": f"trap : TERM; output=$({python(f'run({DETACHED_TOOL})')})",
}


@dataclass
class Job:
    """A running command of coord, whose script has started the tool."""

    process: subprocess.Popen[bytes]
    directory: Path
    relay: Relay
    observer: Client

    def is_running(self, program: str = "tool") -> bool:
        pids = wait_until(lambda: numbers_in(self.directory / f"{program}.pid"))
        return is_alive(int(pids[0]))

    def count_signals(self, program: str = "tool") -> int:
        return len(numbers_in(self.directory / f"{program}.signals"))

    @property
    def znode(self) -> str:
        return (self.directory / "znode").read_text().strip()

    @property
    def log(self) -> str:
        return (self.directory / "log").read_text()

    def holds_lock(self) -> bool:
        return self.observer.exists(self.znode) is not None

    def end_programs(self) -> None:
        for program in ("tool", "helper"):
            (self.directory / program).unlink(missing_ok=True)


@contextmanager
def running(address: str, directory: Path, command: str, script: str) -> Iterator[Job]:
    for program in ("tool", "helper"):
        (directory / program).write_text(TOOL)
    script = f"echo $COORD_LOCK_ZNODE > znode\n{script}\nexit $?"
    arguments = [*command.split(), f"/work-{os.urandom(8).hex()}", "--", "bash", "-c", script]
    with (
        connect(address) as observer,
        relaying(address) as relay,
        (directory / "log").open("w") as log,
        Shell(relay.address).start(*arguments, cwd=directory, stderr=log) as process,
    ):
        job = Job(process, directory, relay, observer)
        try:
            assert job.is_running()
            yield job
        finally:
            job.end_programs()
            process.kill()


@pytest.mark.parametrize(
    ("command", "shape", "code"),
    [
        ("lock", "script", 143),
        ("lock", "new session", 143),
        ("lock", "forwarder with an orphan", 143),
        ("lock --kill-after 0.1", "direct", 0),
        ("lock --kill-after 0.1", "script that outlives its runner", 143),
        ("elect", "set -m", 0),
        ("elect", "forwarder", 0),
        ("once --every 1h", "pipeline", 143),
        ("once --every 1h", "thread", 143),
    ],
)
def test_tool_gets_one_sigterm_and_cleans_up_under_the_lock(
    coord_address: str, tmp_path: Path, command: str, shape: str, code: int
) -> None:
    with running(coord_address, tmp_path, command, SCRIPTS[shape]) as job:
        if "helper" in SCRIPTS[shape]:
            assert job.is_running("helper")
        job.process.terminate()
        wait_until(job.count_signals)
        time.sleep(QUIET_TIME)

        assert job.count_signals() == 1
        assert job.count_signals("helper") == 0
        assert job.is_running()
        assert job.holds_lock()
        job.end_programs()
        assert job.process.wait(TEST_TIMEOUT) == code
        assert "killed" not in job.log


@pytest.mark.parametrize(
    ("command", "shape", "event"),
    [
        ("lock --kill-after 1h", "timeout", "cut"),
        ("lock", "set -m", "freeze"),
        ("elect --kill-after 1h", "new session", "term cut"),
        ("once --every 1h", "thread", "kill"),
        ("elect --kill-after 0.3", "direct", "term"),
        ("lock --kill-after 0.3", "timeout", "term"),
        ("lock --kill-after 0.3", "new session", "hangup"),
    ],
)
def test_tool_that_does_not_end_is_killed_before_the_lock_is_free(
    coord_address: str, tmp_path: Path, command: str, shape: str, event: str
) -> None:
    with running(coord_address, tmp_path, f"{command} --session-timeout 2", SCRIPTS[shape]) as job:
        actions: dict[str, Callable[[], None]] = {
            "cut": job.relay.hold,
            "term": job.process.terminate,
            "kill": job.process.kill,
            "freeze": lambda: job.process.send_signal(signal.SIGSTOP),
            "hangup": lambda: job.process.send_signal(signal.SIGHUP),
        }
        for step in event.split():
            actions[step]()
        wait_until(lambda: not job.holds_lock())

        assert not job.is_running()
        wait_until(lambda: "killed" in job.log)
        assert ("did not end within 0.3 s" in job.log) == ("0.3" in command)


def test_revocation_cuts_the_cleanup_short(coord_address: str, tmp_path: Path) -> None:
    with running(coord_address, tmp_path, "lock --kill-after 1h", SCRIPTS["new session"]) as job:
        job.process.terminate()
        wait_until(job.count_signals)

        job.observer.delete(job.znode)

        assert job.process.wait(TEST_TIMEOUT) == 75
        assert not job.is_running()


def test_only_a_second_sigint_cuts_the_cleanup_of_a_leader_short(coord_address: str, tmp_path: Path) -> None:
    with running(coord_address, tmp_path, "elect --kill-after 1h", SCRIPTS["new session"]) as job:
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGTERM):
            job.process.send_signal(number)
            time.sleep(QUIET_TIME)
        assert wait_until(job.count_signals) == 1
        assert job.is_running()

        job.process.send_signal(signal.SIGINT)

        assert job.process.wait(TEST_TIMEOUT) == 0
        assert not job.is_running()
        assert not job.holds_lock()
        assert "killed" in job.log


@pytest.mark.parametrize("script", ["setsid -f python tool", "setsid python tool &", "(setsid python tool &) &"])
def test_daemon_in_the_last_line_survives(coord_address: str, tmp_path: Path, script: str) -> None:
    with running(coord_address, tmp_path, "lock --kill-after 1h", script) as job:
        assert job.process.wait(TEST_TIMEOUT) == 0
        assert job.is_running()
        assert job.count_signals() == 0


def test_daemon_survives_a_stop(coord_address: str, tmp_path: Path) -> None:
    with running(coord_address, tmp_path, "elect --kill-after 0.3", "setsid -f python helper; python tool") as job:
        assert job.is_running("helper")

        job.process.terminate()

        assert job.process.wait(TEST_TIMEOUT) == 0
        assert job.is_running("helper")
        assert job.count_signals("helper") == 0


def test_daemon_that_a_trap_starts_survives(coord_address: str, tmp_path: Path) -> None:
    script = "trap 'setsid python helper & until test -s helper.pid; do sleep 0.01; done' TERM; python tool & wait"
    with running(coord_address, tmp_path, "lock --kill-after 0.3", script) as job:
        job.process.terminate()

        job.process.wait(TEST_TIMEOUT)
        assert job.is_running("helper")


def test_daemon_survives_a_signal_to_another_group_during_its_start(coord_address: str, tmp_path: Path) -> None:
    """The trap orphans the tool while it is still the daemon's parent."""
    runner = python("signal.signal(signal.SIGTERM, signal.SIG_IGN); run(['python', 'tool'], process_group=0)")
    script = f"""
        clean_up() {{
            setsid python helper &
            until test -s helper.pid; do sleep 0.01; done
            kill -9 $runner
            until test -s tool.signals; do sleep 0.01; done
        }}
        trap clean_up TERM
        {runner} & runner=$!
        wait"""
    with running(coord_address, tmp_path, "lock --kill-after 0.3", script) as job:
        job.process.terminate()

        job.process.wait(TEST_TIMEOUT)
        assert not job.is_running()
        assert job.is_running("helper")


@pytest.mark.parametrize("number", ENDING_SIGNALS, ids=lambda number: number.name)
def test_work_is_not_suspended_before_a_signal_that_it_can_handle(
    number: signal.Signals, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`runuser` suspends itself when it sees a suspended child, and would then keep the lock for ever.

    A process notices a short suspension only sometimes, so this test records the signals as they are sent.
    """

    def record(group: int, sent: int) -> None:
        if group == command.pid:
            signals.append(sent)

    signals: list[int] = []
    monkeypatch.setattr(os, "killpg", record)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, process_group=0) as command:
        Work(os.getpid(), command.pid).forward(number)

    assert signals == [number, signal.SIGCONT]


def test_no_detached_child_of_a_busy_runner_escapes_the_kill(coord_address: str, tmp_path: Path) -> None:
    script = "python tool & for _ in {1..500}; do setsid sleep 20 & echo $! >> children; done; wait"
    with running(coord_address, tmp_path, "lock --kill-after 0.3", script) as job:
        wait_until(lambda: numbers_in(tmp_path / "children"))

        job.observer.delete(job.znode)

        assert job.process.wait(TEST_TIMEOUT) == 75
        assert not [pid for pid in numbers_in(tmp_path / "children") if is_alive(int(pid))]


@pytest.mark.parametrize(
    "script",
    [
        "echo | tee >(sleep 1 > /dev/null) > /dev/null",
        "echo | { tee >(sleep 1 > /dev/null); wait $!; } > /dev/null",
        "exec > >(tee /dev/null); sleep 0.5",
        "setsid -f sleep 1",
        'tail -f /dev/null & trap "kill $!" EXIT; sleep 0.1',
    ],
)
def test_leftovers_that_end_or_detach_are_not_reported(coord_address: str, script: str) -> None:
    ended = Shell(coord_address).coord("lock", "/work-leftovers", "--", "bash", "-c", script)

    assert (ended.code, ended.stderr) == (0, "")


def test_group_that_is_left_behind_gets_one_sigterm_for_each_request(coord_address: str, tmp_path: Path) -> None:
    script = "set -m; python tool & until test -s tool.pid; do sleep 0.01; done; exit 7"
    with running(coord_address, tmp_path, "lock", script) as job:
        wait_until(job.count_signals)
        job.process.terminate()
        wait_until(lambda: job.count_signals() == 2)

        assert job.log.count("left running") == 1
        assert job.holds_lock()
        job.end_programs()
        assert job.process.wait(TEST_TIMEOUT) == 7


def test_script_of_the_guide_cleans_up_after_its_tool(coord_address: str, tmp_path: Path) -> None:
    guide = (SITE / "reference/tools.md").read_text()
    script = guide.partition("#!/bin/bash")[2].partition("```")[0]
    (tmp_path / "deploy.tmp").touch()
    with running(coord_address, tmp_path, "lock", script.replace("./deploy-tool", "nohup python tool")) as job:
        job.process.send_signal(signal.SIGHUP)
        time.sleep(QUIET_TIME)

        assert job.count_signals() == 0
        assert (tmp_path / "deploy.tmp").exists()
        job.end_programs()
        assert job.process.wait(TEST_TIMEOUT) == 1
        assert not (tmp_path / "deploy.tmp").exists()


@pytest.mark.parametrize(("prelude", "seconds", "code"), [("", 100, 143), ("trap '' TERM;", 0.5, 0)])
def test_sigterm_during_the_start_is_forwarded(coord_address: str, prelude: str, seconds: float, code: int) -> None:
    """The guard is frozen, so the signal arrives between the order to start the command and its confirmation.

    A command that inherits the trap ignores SIGTERM from its first moment, so only SIGKILL could end it early.
    """
    script = f"{prelude} exec python -m coord lock /work-start --servers {coord_address} -- sleep {seconds}"
    with connect(coord_address) as client:
        lock = client.lock("/work-start")
        lock.acquire()
        with subprocess.Popen(["sh", "-c", script]) as process:
            wait_until(lambda: len(lock.contenders()) == 2)
            (guard,) = children_of(process.pid)
            os.kill(guard, signal.SIGSTOP)
            lock.release()
            time.sleep(2 * QUIET_TIME)

            process.terminate()
            time.sleep(QUIET_TIME)
            os.kill(guard, signal.SIGCONT)

            assert process.wait(TEST_TIMEOUT) == code
