"""Celery: a task that only one worker runs at a time.

    export COORD_SERVERS=127.0.0.1:2181 CELERY_BROKER_URL=redis://127.0.0.1
    celery -A celery_tasks worker &
    celery -A celery_tasks call celery_tasks.write_report --args '["monday"]'

Celery forks its worker processes, so each process opens its own client.
"""

import functools
import os

from celery import Celery

from coord_client.sync import Client, Create, connect

app = Celery("reports")


@functools.cache
def client_of(process: int) -> Client:
    return connect(os.environ.get("COORD_SERVERS", "127.0.0.1:2181"), name=f"celery {process}")


def coordination() -> Client:
    """Return the client of this process, and open it if necessary."""
    return client_of(os.getpid())


@app.task
def write_report(day: str) -> None:
    client = coordination()
    client.ensure_path("/reports")
    with client.lock("/locks/report", timeout=30) as held:
        if client.exists(f"/reports/{day}") is None:  # a broker may deliver a task twice
            client.transaction(held.fence(), Create(f"/reports/{day}", b"done"))
