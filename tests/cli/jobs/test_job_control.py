"""The commands that run and stop a periodic job, and imports over a job."""

import json
import re
import shlex
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from coord_client import WaitTimeout
from coord_client.sync import Client, Run, connect
from coord_protocol.jobs import Claim, Due, Schedule
from tests.cli.commands import Shell
from tests.waiting import WAIT_TIMEOUT, wait_until


@pytest.fixture
def shell(coord_address: str) -> Shell:
    return Shell(coord_address)


@pytest.fixture
def client(shell: Shell) -> Iterator[Client]:
    with connect(shell.servers, name="worker") as client:
        yield client


def run_job(client: Client, path: str, failure: str = "") -> None:
    with client.once_per(path, 0.01, wait=True) as run:
        if failure:
            run.record_failure(failure)


def read_claim(client: Client, path: str) -> Claim:
    data, stat = client.get(path)
    return Claim.decode(path, data, stat.mtime)


def test_run_exits_by_the_outcome_and_doctor_names_the_command(shell: Shell, client: Client) -> None:
    ticks = []

    def work(run: Run) -> None:
        ticks.append(run.scheduled_at.isoformat())
        if len(ticks) == 1:
            run.record_failure("disk full")

    with client.once_per("/my job", "0 0 1 1 *", tz="Asia/Tokyo").running(work):
        wait_until(lambda: client.exists("/my job/clock") and client.get("/my job").data, "the schedule")
        failed = shell.ask("job", "run", "/my job", "--tick", "2020-12-31T15:00Z")
        (command,) = re.findall(r"`coord (job run '[^`]*)`", str(shell.ask("doctor", "--jobs", "--json").document))
        repeated = shell.ask(*shlex.split(command))
    unanswered = shell.ask("job", "run", "/my job", "--within", "0")

    assert [failed.code, repeated.code, unanswered.code] == [1, 0, 1]
    assert "disk full" in failed.stderr
    assert (len(ticks), ticks[0]) == (2, "2021-01-01T00:00:00+09:00")


@pytest.mark.parametrize("tick", ["yesterday", "0001-01-01", "0001-01-01T00:00+05:00"])
def test_run_refuses_an_unusable_time(shell: Shell, client: Client, tick: str) -> None:
    run_job(client, "/job")

    assert shell.ask("job", "run", "/job", "--tick", tick).code == 2


def test_list_names_the_worker_of_a_hung_run_and_stop_ends_it(shell: Shell, client: Client) -> None:
    with connect(shell.servers, name="earlier") as earlier:
        run_job(earlier, "/job", "disk full")

    is_late = threading.Event()

    def hang() -> None:
        with client.once_per("/job", 0.2, wait=True) as run:
            run.sleep(0.25)
            is_late.set()
            run.wait_for_stop(WAIT_TIMEOUT)

    with ThreadPoolExecutor() as pool:
        pool.submit(hang)
        is_late.wait(WAIT_TIMEOUT)
        wait_until(lambda: "still running" in shell.ask("job", "list").text, "a hung run")
        (job,) = shell.ask("job", "list", "--json").document["jobs"]
        codes = [shell.ask("job", "stop", "/job").code for _ in range(2)]

    assert (job["worker"], "on worker" in job["details"], codes) == ("worker", True, [0, 1])


def test_disputed_job_is_in_trouble(shell: Shell, client: Client) -> None:
    run_job(client, "/job")
    own, other = Schedule(interval_ms=3_600_000), Schedule("7 7 * * *", "UTC")
    claim = read_claim(client, "/job")._replace(schedule=own, due=Due(), turns=(own, other, own, other, own))
    client.set("/job", claim.encode())

    (job,) = shell.ask("job", "list", "--json").document["jobs"]
    assert (job["state"], other.cron in job["details"]) == ("disputed", True)
    assert shell.ask("doctor", "--jobs").code == 1


def test_import_of_an_earlier_state_moves_no_job_back(shell: Shell, client: Client, tmp_path: Path) -> None:
    client.put("/shop/config", b"good", make_parents=True)
    run_job(client, "/shop/old", "disk full")
    (tmp_path / "good.json").write_text(shell.ask("export", "/shop").text)
    client.put("/shop/config", b"bad")
    client.put("/shop/debug", b"on")
    for path in "/shop/old", "/shop/added/new":
        run_job(client, path)
    shell.ask("job", "pause", "/shop/added/new")
    paths = [f"/shop/{job}{child}" for job in ("old", "added/new") for child in ("", "/clock", "/outcome")]
    before = [client.get(path) for path in paths]

    assert shell.ask("import", str(tmp_path / "good.json"), "--prune", "--reset-acls").code == 0

    assert [client.get(path).data for path in paths] == [each.data for each in before]
    assert (client.get("/shop/config").data, client.exists("/shop/debug")) == (b"good", None)


def test_live_import_of_a_jobs_empty_znode_ends_no_pause(shell: Shell, client: Client, tmp_path: Path) -> None:
    client.ensure_path("/shop/job")
    (tmp_path / "empty.json").write_text(shell.ask("export", "/shop").text)
    run_job(client, "/shop/job")
    shell.ask("job", "pause", "/shop/job")
    before = client.get("/shop/job")

    assert shell.ask("import", str(tmp_path / "empty.json"), "--live").code == 0
    assert client.get("/shop/job") == before


@pytest.mark.parametrize("exported", ["/shop/job", "/shop/other"], ids=["overwritten", "pruned"])
def test_import_ends_no_pause_of_a_job_without_a_run(
    shell: Shell, client: Client, tmp_path: Path, exported: str
) -> None:
    client.ensure_path(exported)
    (tmp_path / "early.json").write_text(shell.ask("export", "/shop").text)
    with suppress(WaitTimeout), client.once_per("/shop/job", "0 0 29 2 *", tz="UTC", wait=True, timeout=0):
        pass
    assert shell.ask("job", "pause", "/shop/job").code == 0

    assert shell.ask("import", str(tmp_path / "early.json"), "--prune").code == 0

    claim = read_claim(client, "/shop/job")
    assert (claim.is_paused, claim.last_run) == (True, "")


def test_import_brings_a_later_run_and_ends_no_pause(shell: Shell, client: Client, tmp_path: Path) -> None:
    run_job(client, "/copy/job", "disk full")
    shell.ask("job", "pause", "/copy/job")
    run_job(client, "/original/job")
    (tmp_path / "later.json").write_text(shell.ask("export", "/original").text)

    assert shell.ask("import", str(tmp_path / "later.json"), "/copy").code == 0

    copy = read_claim(client, "/copy/job")
    assert (copy.is_paused, copy.last_run) == (True, read_claim(client, "/original/job").last_run)
    assert json.loads(client.get("/copy/job/outcome").data)["failure"] == ""


@pytest.mark.e2e
def test_stop_gives_a_command_sigterm_and_time_to_clean_up(shell: Shell, client: Client, tmp_path: Path) -> None:
    script = "trap 'sleep 0.3; touch cleaned; exit 0' TERM; touch begun; sleep 60 & wait"
    once = [sys.executable, "-m", "coord", "once", "/job", "--every", "1h", "--servers", shell.servers]
    with subprocess.Popen([*once, "--", "sh", "-c", script], cwd=tmp_path) as process:
        try:
            wait_until((tmp_path / "begun").exists, "the run")

            assert shell.ask("job", "stop", "/job").code == 0
            assert (tmp_path / "cleaned").exists()
            assert process.wait(WAIT_TIMEOUT) == 75
        finally:
            process.kill()
    assert json.loads(client.get("/job/outcome").data)["failure"]


def test_run_exits_with_3_if_its_request_vanishes(shell: Shell, client: Client) -> None:
    def delete_request() -> None:
        wait_until(lambda: client.exists("/job/run-request"), "the request")
        client.delete("/job/run-request")

    run_job(client, "/job")
    with ThreadPoolExecutor() as pool:
        pool.submit(delete_request)

        assert shell.ask("job", "run", "/job", "--within", "60").code == 3


def test_import_of_a_later_forced_run_frees_no_used_period(shell: Shell, client: Client, tmp_path: Path) -> None:
    run_job(client, "/original/job")
    run_job(client, "/copy/job")
    claim = read_claim(client, "/original/job")
    client.set("/original/job", claim._replace(last_run="2999", period_start_ms=1, forced_ms=1).encode())
    before = client.get("/copy/job").data
    (tmp_path / "forced.json").write_text(shell.ask("export", "/original").text)

    assert shell.ask("import", str(tmp_path / "forced.json"), "/copy").code == 0
    assert client.get("/copy/job").data == before
