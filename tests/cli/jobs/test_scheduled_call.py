"""`coord once --cron` without `--wait`, when the cluster is out of reach or a signal arrives."""

import json
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

import coord
from coord.testing.local.ports import free_ports
from tests.certificates import Authority
from tests.cli.commands import TEST_TIMEOUT, Shell
from tests.cli.tls_server import serving
from tests.client.relay import relaying

pytestmark = [pytest.mark.ci, pytest.mark.e2e]

SESSION_TIMEOUT = 2
OUTAGE = SESSION_TIMEOUT * 3  # seconds; an ordinary attempt has failed by then
CLAIM = b'"last_run": "2'


def build_call(*options: str) -> tuple[str, ...]:
    """Return the arguments of a call for a nightly tick that has just come."""
    tick = datetime.now(UTC) - timedelta(seconds=1)
    schedule = "--cron", f"{tick.second} {tick.minute} {tick.hour} * * *"
    return "once", "/job", *schedule, f"--session-timeout={SESSION_TIMEOUT}", *options, "--", "echo", "ran"


@contextmanager
def calling(servers: str) -> Iterator[subprocess.Popen[bytes]]:
    with Shell(servers).start(*build_call(), stdout=subprocess.PIPE, stderr=subprocess.PIPE) as call:
        try:
            yield call
        finally:
            call.kill()


@pytest.fixture
def nowhere() -> Shell:
    return Shell(f"127.0.0.1:{free_ports(1)[0]}")


def test_call_waits_in_silence_for_the_cluster_to_start() -> None:
    (port,) = free_ports(1)
    with calling(f"127.0.0.1:{port}") as call:
        time.sleep(OUTAGE)
        with coord.embedded(port=port):
            assert (call.communicate(timeout=TEST_TIMEOUT), call.returncode) == ((b"ran\n", b""), 0)


def test_call_outlasts_an_outage_that_begins_after_the_connection() -> None:
    has_begun = threading.Event()

    def hold_request(data: bytes) -> None:
        if b"/job/clock" in data and not has_begun.is_set():
            relay.hold()
            has_begun.set()

    with coord.embedded() as server, relaying(server.address, hold_request) as relay, calling(relay.address) as call:
        assert has_begun.wait(TEST_TIMEOUT)
        time.sleep(OUTAGE)
        relay.resume()

        assert (call.communicate(timeout=TEST_TIMEOUT), call.returncode) == ((b"ran\n", b""), 0)


def test_tick_that_is_lost_with_the_answer_to_its_claim_is_no_skip() -> None:
    has_claimed, has_begun = threading.Event(), threading.Event()

    def hold_answer(data: bytes) -> None:
        if has_claimed.is_set() and not has_begun.is_set():
            relay.hold()
            has_begun.set()
        elif CLAIM in data:
            has_claimed.set()

    with coord.embedded() as server, relaying(server.address, hold_answer) as relay, calling(relay.address) as call:
        assert has_begun.wait(TEST_TIMEOUT)
        relay.cut()
        time.sleep(OUTAGE)
        relay.cut()
        relay.resume()
        stdout, stderr = call.communicate(timeout=TEST_TIMEOUT)

    assert (call.returncode, stdout) == (3, b"")
    assert b"--force" in stderr


def test_signal_during_the_claim_records_an_interrupted_run() -> None:
    has_claimed = threading.Event()

    def interrupt_claim(data: bytes) -> None:
        if CLAIM in data and not has_claimed.is_set():
            has_claimed.set()
            call.terminate()
            time.sleep(0.2)

    with coord.embedded() as server, relaying(server.address, interrupt_claim) as relay, calling(relay.address) as call:
        assert (call.communicate(timeout=TEST_TIMEOUT), call.returncode) == ((b"", b""), 128 + signal.SIGTERM)
        assert json.loads(Shell(server.address).ask("get", "/job/outcome").stdout)["failure"] == "interrupted"


def test_call_gives_up_at_max_late(nowhere: Shell) -> None:
    began_at = time.monotonic()

    ended = nowhere.coord(*build_call("--max-late", "8"))

    assert ended.code == 3
    assert time.monotonic() - began_at >= 6


def test_call_gives_up_at_the_next_tick_but_not_before_the_session_timeout(nowhere: Shell) -> None:
    began_at = time.monotonic()

    ended = nowhere.coord("once", "/job", "--cron", "* * * * * *", "--session-timeout=3", "--", "true")

    assert ended.code == 3
    assert time.monotonic() - began_at >= 3


def test_terminal_is_told_of_the_wait_and_can_end_it(nowhere: Shell) -> None:
    with nowhere.on_terminal(*build_call()) as terminal:
        terminal.until_shown("waiting")
        terminal.type("\x03")
        assert terminal.wait() in (130, 256 - signal.SIGINT)


def test_program_that_cannot_start_is_reported_without_the_cluster(nowhere: Shell) -> None:
    assert nowhere.coord("once", "/job", "--cron", "@daily", "--", "no-such-program").code == 127


def test_refused_login_ends_the_call() -> None:
    with coord.embedded() as server:
        assert Shell(server.address).coord(*build_call("--auth", "sasl:ann:wrong")).code == 4


@pytest.mark.parametrize("fault", ["other CA", "no certificate", "foreign certificate", "expired certificate"])
def test_refused_certificate_ends_the_call(tmp_path: Path, fault: str) -> None:
    (tmp_path / "other").mkdir()
    other = Authority(tmp_path / "other")
    with serving(tmp_path) as secured:
        ca = f"--tls-ca={secured.authority.pem}"
        options = {
            "other CA": [*secured.options, f"--tls-ca={other.pem}"],
            "no certificate": [ca],
            "foreign certificate": [ca, f"--tls-cert={other.issue('bob').both}"],
            "expired certificate": [ca, f"--tls-cert={secured.authority.issue('bob', days=-1).both}"],
        }
        ended = secured.shell.coord(*build_call(*options[fault], "--session-timeout=600"))

    assert ended.code == 3
    assert "certificate" in ended.stderr
