"""Tests of the client for threads in processes whose standard library is patched, by gevent, eventlet or freezegun."""

import subprocess
import sys

import pytest

from coord import EmbeddedServer
from coord_client.sync import connect
from tests.client.sync import green_programs

pytestmark = [pytest.mark.e2e, pytest.mark.needs("ci group")]

WAIT_TIMEOUT = 60.0
PATCH = "from gevent import monkey; monkey.patch_all()"
IMPORT = f"import sys, {green_programs.__name__} as programs"


def run(script: str, server: EmbeddedServer) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-W", "ignore", "-c", script, server.address]
    return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_TIMEOUT, check=False)


@pytest.mark.parametrize("start", [f"{PATCH}; {IMPORT}", f"{IMPORT}; {PATCH}"], ids=["patched first", "imported first"])
def test_client_and_django_work_under_gevent(start: str, coord_server: EmbeddedServer) -> None:
    ended = run(f"{start}; programs.serves_django(sys.argv[1])", coord_server)

    assert (ended.returncode, ended.stderr) == (0, "")


def test_exit_under_gevent_finishes_the_job_and_closes_the_session(coord_server: EmbeddedServer) -> None:
    ended = run(f"{PATCH}; {IMPORT}; programs.exits_during_a_job(sys.argv[1])", coord_server)

    assert (ended.returncode, ended.stderr) == (0, "")
    with connect(coord_server.address) as client:
        assert client.queue("/jobs").size() == 0
        assert len(client.leases.list()) == 1


def test_interrupted_wait_under_gevent_leaves_no_timeout_behind(coord_server: EmbeddedServer) -> None:
    ended = run(f"{PATCH}; {IMPORT}; programs.interrupts_waits()", coord_server)

    assert (ended.returncode, ended.stderr) == (0, "")


def test_connect_refuses_the_threads_of_eventlet(coord_server: EmbeddedServer) -> None:
    ended = run(f"import eventlet; eventlet.monkey_patch(); {IMPORT}; programs.connect(sys.argv[1])", coord_server)

    assert "RuntimeError: coord_client.sync does not support eventlet" in ended.stderr
