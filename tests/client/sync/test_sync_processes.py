"""Tests of the portal thread and of unclosed clients when a process exits, is interrupted, or forks."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from coord_client.sync import Client, connect
from tests.client.sync import sync_programs
from tests.waiting import wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.ci]

WAIT_TIMEOUT = 20.0


@pytest.fixture
def server(coord_address: str) -> str:
    """`host:port/chroot` of an empty path."""
    root = f"/sync-{os.urandom(8).hex()}"
    with connect(coord_address) as client:
        client.create(root)
    return f"{coord_address}{root}"


@pytest.fixture
def client(server: str) -> Iterator[Client]:
    with connect(server) as client:
        yield client


@contextmanager
def running(program: Callable[[str], None], server: str) -> Iterator[subprocess.Popen[str]]:
    """Run a Python process that treats warnings as errors, as the test suite does."""
    call = f"import sys, {sync_programs.__name__} as programs; programs.{program.__name__}(sys.argv[1])"
    # Python warns of each fork in a process with threads. These programs fork on purpose.
    command = [sys.executable, "-W", "error", "-W", "ignore:This process:DeprecationWarning", "-c", call, server]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def end_of(process: subprocess.Popen[str]) -> tuple[int, str, str]:
    """Exit status, output and error output of the process."""
    output, errors = process.communicate(timeout=WAIT_TIMEOUT)
    return process.returncode, output, errors


@pytest.mark.parametrize(
    ("program", "status"),
    [
        (sync_programs.forgets_to_close, 0),
        (sync_programs.fails_while_holding, 3),
    ],
)
def test_sessions_are_closed_when_the_interpreter_exits(
    program: Callable[[str], None], status: int, server: str, client: Client
) -> None:
    """Their locks are released at once, not only when the session expires."""
    with running(program, server) as process:
        code, output, errors = end_of(process)

    assert (code, output) == (status, "")
    warnings = 0 if program is sync_programs.fails_while_holding else 1
    assert len(errors.splitlines()) == errors.count("cuts off the holders of </lock") == warnings
    assert client.exists("/mine") is None
    assert client.get_children("/lock") == []


def test_close_in_an_exit_handler_frees_all_but_the_lock_of_a_busy_thread(server: str, client: Client) -> None:
    with running(sync_programs.closes_at_the_exit_beside_a_daemon_thread, server) as process:
        code, output, errors = end_of(process)

    assert (code, output) == (0, "")
    assert "to expire" in errors
    assert client.exists("/mine") is None
    assert len(client.get_children("/lock")) == 1


@pytest.mark.parametrize(
    "program",
    [
        sync_programs.connects_after_the_main_thread,
        sync_programs.runs_asyncio_after_the_main_thread,
        sync_programs.registers_an_exit_handler_before_it_connects,
        sync_programs.connects_in_an_exit_handler,
        sync_programs.leaves_a_thread_in_a_forked_process,
        sync_programs.leaves_a_thread_in_a_child_of_a_fork_server,
        sync_programs.collects_a_client_in_its_own_thread,
    ],
)
def test_client_works_until_the_end_of_its_process(program: Callable[[str], None], server: str, client: Client) -> None:
    with running(program, server) as process:
        assert end_of(process) == (0, "", "")

    assert client.get_children("/") == ["late"]


def test_exit_handler_works_with_lazy_imports(server: str, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHON_LAZY_IMPORTS", "all")
    with running(sync_programs.registers_an_exit_handler_after_it_connects, server) as process:
        assert end_of(process) == (0, "", "")

    assert client.get_children("/") == ["late"]


def test_close_waits_for_a_block_in_a_process_that_a_daemon_thread_has_forked(server: str) -> None:
    with running(sync_programs.closes_in_the_child_of_a_daemon_thread, server) as process:
        assert end_of(process)[:2] == (0, "True\n")


def test_connect_fails_at_once_when_threads_have_stopped(server: str) -> None:
    with running(sync_programs.connects_while_modules_are_removed, server) as process:
        assert end_of(process) == (0, "refused", "")


def test_ctrl_c_removes_waiting_thread_from_queue(server: str, client: Client) -> None:
    with client.lock("/lock"), running(sync_programs.waits_for_a_lock_until_ctrl_c, server) as process:
        wait_until(lambda: len(client.get_children("/lock")) == 2)

        process.send_signal(signal.SIGINT)

        assert end_of(process) == (0, "interrupted; 1 in the queue\n", "")


def test_ctrl_c_stops_reading_events_but_not_the_client(server: str, client: Client) -> None:
    with running(sync_programs.reads_events_until_ctrl_c, server) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "CREATED of /watching\n"

        process.send_signal(signal.SIGINT)

        assert end_of(process) == (0, "interrupted; connected\n", "")


def test_connect_raises_if_event_loop_cannot_be_created_and_works_later(server: str) -> None:
    with running(sync_programs.connects_without_free_descriptors, server) as process:
        status, output, _ = end_of(process)  # asyncio prints a warning about its incomplete loop

    assert (status, output) == (0, "EMFILE\nconnected\n")


@pytest.mark.parametrize(
    "program",
    [
        sync_programs.forks_while_holding,
        sync_programs.forks_while_a_thread_connects,
        sync_programs.hands_work_to_a_pool,
        sync_programs.serves_with_forked_workers,
    ],
)
def test_forked_process_uses_its_own_client(program: Callable[[str], None], server: str) -> None:
    with running(program, server) as process:
        assert end_of(process) == (0, "", "")


def test_exit_handler_from_before_the_import_gets_an_error_with_the_remedy(server: str) -> None:
    script = (
        "import atexit\n"
        "atexit.register(lambda: client.exists('/'))\n"
        "from coord_client.sync import connect\n"
        f"client = connect({server!r})"
    )

    ended = subprocess.run([sys.executable, "-c", script], capture_output=True, timeout=WAIT_TIMEOUT, check=True)

    assert b"RuntimeError" in ended.stderr
    assert b"import coord_client.sync" in ended.stderr
