"""The four jobs of the guide on leases, as real processes.

Each job is a context manager. It acquires its lease on entry, and other processes finish the job on exit.
"""

import json
import os
import signal
import socket
import subprocess
import sys
import textwrap
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from uuid import uuid4

import anyio
import pytest

import coord_client
from coord import Cluster
from coord.admin import Admin
from coord_client.sync import Client, connect
from tests.docs.reader import LEASES_GUIDE, examples_in, run, shell_blocks, shell_environment
from tests.e2e.clusters import TEST_TIMEOUT
from tests.e2e.frameworks import EXAMPLES, post, running
from tests.e2e.kazoo_clients import client_of
from tests.waiting import wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.ci]

LOCK, DEPLOY, UNLOCK, REBOOT, BOOT = shell_blocks(LEASES_GUIDE)


def run_step(step: str, owner: str) -> tuple[int, str]:
    """Run a shell block of the guide as the pipeline run or machine `owner`. Return its exit code and output."""
    stand_ins = f'RUN_ID={owner}\nhostname() {{ echo {owner}; }}\nsystemctl() {{ echo "systemctl $1"; }}\n'
    return run(["sh", "-c", stand_ins + step], shell_environment(), Path.cwd())


def write_script(name: str, command: str) -> None:
    Path(name).write_text(f"#!/bin/sh\n{command}\n")
    Path(name).chmod(0o755)


def read_owners(client: Client, path: str) -> list[str]:
    client.sync()
    return [holder.name for holder in client.lock(path).holders()]


@contextmanager
def pipeline(client: Client) -> Iterator[None]:
    write_script("deploy.sh", "echo deployed")
    code, token = run_step(LOCK, "run-1")
    assert code == 0, token

    yield

    # Another run neither deploys nor frees the lock.
    code, output = run_step(DEPLOY, "run-2")
    assert code == 75
    assert "deployed" not in output
    assert run_step(UNLOCK, "run-2")[0] == 0

    assert run_step(LOCK, "run-1") == (0, token)
    assert "deployed" in run_step(DEPLOY, "run-1")[1]
    assert run_step(UNLOCK, "run-1")[0] == 0
    assert read_owners(client, "/deploy/staging") == []


@contextmanager
def reboots(client: Client) -> Iterator[None]:
    for machine in "db1", "db1", "db2":
        assert "systemctl reboot" in run_step(REBOOT, machine)[1]

    yield

    write_script("check-health.sh", "false")
    run_step(BOOT, "db1")
    code, output = run_step(REBOOT.replace("--ttl", "--timeout 0 --ttl"), "db3")
    assert code == 1
    assert "systemctl" not in output

    write_script("check-health.sh", "true")
    for _ in range(2):
        assert run_step(BOOT, "db1")[0] == 0
    assert "systemctl reboot" in run_step(REBOOT, "db3")[1]
    assert read_owners(client, "/reboots") == ["db2", "db3"]


@contextmanager
def reservation_service() -> Iterator[socket.socket]:
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        running(f"uvicorn --fd {listener.fileno()} fastapi_reservations:app", listener.fileno()),
    ):
        yield listener


@contextmanager
def reservation() -> Iterator[None]:
    ann = uuid4()
    bob = uuid4()
    with reservation_service() as service:
        reserved = post(service, f"/devices/7/reserve?booking={ann}")

    yield

    with reservation_service() as service:
        assert "in use" in post(service, f"/devices/7/reserve?booking={bob}")
        assert post(service, f"/devices/7/renew?booking={ann}") == reserved
        assert "true" in post(service, f"/devices/7/return?booking={ann}")
        assert "has ended" in post(service, f"/devices/7/renew?booking={ann}")
        successor = post(service, f"/devices/7/reserve?booking={bob}")
        assert json.loads(successor)["token"] > json.loads(reserved)["token"]


def call_producer(code: str) -> str:
    """Run code in a new process that has imported the Celery example. Return its output."""
    command = [sys.executable, "-c", f"from celery_tasks import *\n{code}"]
    return subprocess.check_output(command, text=True, timeout=TEST_TIMEOUT).strip()


@contextmanager
def celery_task(client: Client) -> Iterator[None]:
    task_id = call_producer("print(enqueue_export(7))")

    yield

    deliver_again = f"export.apply_async([7], task_id={task_id!r})"
    assert call_producer(f"{deliver_again}\nprint(enqueue_export(7))") == "None"
    with running("celery -A celery_tasks worker --pool prefork -c 2 -l INFO", stop=signal.SIGKILL) as until:
        until(lambda: Path("log").read_text().count("succeeded") == 2)
    assert read_owners(client, "/locks/exports/7") == []
    assert client.get_children("/exports") == [task_id]


async def take_snapshot(address: str) -> None:
    async with coord_client.connect(address) as client:
        await client.sync()
        await Admin(client).snapshot()


def restart_from_snapshots(cluster: Cluster) -> None:
    for member in cluster.members:
        anyio.run(take_snapshot, cluster.address(member))
    for member in cluster.members:
        cluster.kill(member)
    cluster.start()


@pytest.mark.needs("ci group", "redis")
@pytest.mark.timeout(180)
@pytest.mark.usefixtures("celery_broker")
def test_four_jobs_survive_a_leader_kill_and_a_restart_from_snapshots(
    coord_cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COORD_SERVERS", coord_cluster.servers)
    monkeypatch.setenv("PYTHONPATH", str(EXAMPLES), prepend=os.pathsep)
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)  # compiling the frameworks takes seconds

    with connect() as client, pipeline(client), reboots(client), reservation(), celery_task(client):
        restart_from_snapshots(coord_cluster)
        coord_cluster.kill(coord_cluster.leader())


CRASHING_TASKS = """
import functools, logging, os, celery_tasks
from celery_tasks import Create, app
logging.getLogger("celery.worker.request").disabled = True  # it would log the crash with a traceback
app.conf.task_annotations = {"*": {"retry_backoff_max": 1}}  # a random pause could outlast the test
def create(*arguments):
    if not os.path.exists("crashed"):
        os.mkdir("crashed")
        os._exit(1)
    return Create(*arguments)
celery_tasks.Create = create
celery_tasks.connect = functools.partial(celery_tasks.connect, session_timeout=3)
"""


@pytest.mark.needs("ci group", "redis")
@pytest.mark.usefixtures("celery_broker")
def test_celery_task_without_its_lease_is_retried_and_blocks_no_worker(
    coord_address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The only worker gets the first task while the lock belongs to the second task, which is queued behind it.

    The worker also dies at its first write, so that task is delivered again after its take-over.
    """
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COORD_SERVERS", coord_address)
    monkeypatch.setenv("PYTHONPATH", str(EXAMPLES), prepend=os.pathsep)
    with connect() as client:
        first = call_producer("print(enqueue_export(8))")
        client.lock("/locks/exports/8").lease(first).release()
        second = call_producer("print(enqueue_export(8))")

        Path("crashing.py").write_text(CRASHING_TASKS)
        with running("celery -A crashing worker --pool prefork -c 1 -l INFO", stop=signal.SIGKILL) as until:
            until(lambda: Path("log").read_text().count("succeeded") == 2)

        assert Path("crashed").exists()
        assert f"[{first}] retry" in Path("log").read_text()
        assert set(client.get_children("/exports")) == {first, second}
        assert read_owners(client, "/locks/exports/8") == []


PRIMARY = """
import asyncio, sys, coord_client
async def main(servers, address):
    async with coord_client.connect(servers) as client:
{example}
asyncio.run(main(*sys.argv[1:]))
"""


def test_published_address_follows_the_leadership(coord_address: str) -> None:
    [example] = [found for found in examples_in("coord/docs/guides/elections.md") if "register(" in found.text]
    program = PRIMARY.format(example=textwrap.indent(example.text, " " * 8))
    with connect(coord_address) as client, client.replicated("/services/db", str) as services, ExitStack() as cleanup:
        election = client.election("/elections/db")
        candidates: dict[str, subprocess.Popen[bytes]] = {}
        for name in "ab":
            process = cleanup.enter_context(subprocess.Popen([sys.executable, "-c", program, coord_address, name]))
            cleanup.callback(process.kill)
            candidates[name] = process
            wait_until(lambda: len(election.candidates()) == len(candidates))
        wait_until(lambda: services.get("primary") == "a")

        # The frozen leader's session and record outlive its leadership.
        candidates["a"].send_signal(signal.SIGSTOP)
        client.delete(election.candidates()[0].znode)
        wait_until(lambda: services.get("primary") == "b")
        candidates["a"].send_signal(signal.SIGCONT)
        wait_until(lambda: len(election.candidates()) == 2)
        services.sync()
        assert services["primary"] == "b"

        candidates["b"].terminate()
        assert candidates["b"].wait(TEST_TIMEOUT) == 0
        wait_until(lambda: services.get("primary") == "a")
        assert candidates["a"].poll() is None


def test_kazoo_waiter_gets_the_lock_when_a_lease_expires(coord_cluster: Cluster) -> None:
    ttl = 3
    with client_of(coord_cluster) as kazoo:
        with connect(coord_cluster.servers) as client:
            lease = client.lock("/lock").lease("run-1")
            began = time.monotonic()
            lease.acquire(ttl)
            lease.create("/key")

        assert kazoo.Lock("/lock").acquire(timeout=TEST_TIMEOUT)

        assert time.monotonic() - began >= ttl
        assert kazoo.exists("/key") is None


@pytest.mark.needs("ci group")
def test_reservation_service_asks_for_a_retry_in_an_outage(
    coord_cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COORD_SERVERS", coord_cluster.servers)
    monkeypatch.setenv("PYTHONPATH", str(EXAMPLES), prepend=os.pathsep)
    with reservation_service() as service:
        assert "token" in post(service, f"/devices/1/reserve?booking={uuid4()}")

        for member in coord_cluster.members:
            coord_cluster.kill(member)

        assert "repeat the request" in post(service, f"/devices/2/reserve?booking={uuid4()}")
