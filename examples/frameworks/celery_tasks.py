"""Celery: a task that only one worker runs at a time.

    export COORD_SERVERS=127.0.0.1:2181 CELERY_BROKER_URL=redis://127.0.0.1
    celery -A celery_tasks worker &
    celery -A celery_tasks call celery_tasks.write_report --args '["monday"]'

Celery forks its worker processes, so each process opens its own client.
"""

import os
import threading

from celery import Celery

from coord_client.sync import Client, Create, connect

app = Celery("reports")

SERVERS = os.environ.get("COORD_SERVERS", "127.0.0.1:2181")

# Both are keyed by process id, because a forked process must not use its parent's client or lock.
_clients: dict[int, Client] = {}
_connect_locks: dict[int, threading.Lock] = {}


def get_client() -> Client:
    """Return this process's client, and connect on first use. Concurrent threads get the same client."""
    pid = os.getpid()
    lock = _connect_locks.setdefault(pid, threading.Lock())
    with lock:
        if pid not in _clients:
            _clients[pid] = connect(SERVERS, name=f"celery {pid}")
        return _clients[pid]


@app.task
def write_report(day: str) -> None:
    client = get_client()
    client.ensure_path("/reports")
    with client.lock("/locks/report", timeout=30) as held:
        if client.exists(f"/reports/{day}") is None:  # a broker may deliver a task twice
            client.transaction(held.fence(), Create(f"/reports/{day}", b"done"))
