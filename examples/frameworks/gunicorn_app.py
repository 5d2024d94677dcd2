"""gunicorn: forked workers that count visits together.

    COORD_SERVERS=127.0.0.1:2181 gunicorn --workers 2 --preload gunicorn_app:app

With `--preload`, the master process runs this module and then forks. A worker cannot use the master's client, so it
opens its own. Each client is closed when its process exits.
"""

import os
import threading
from wsgiref.types import StartResponse, WSGIEnvironment

from coord_client.sync import Client, connect

# Both are keyed by process id, because a forked process must not use its parent's client or lock.
_clients: dict[int, Client] = {}
_connect_locks: dict[int, threading.Lock] = {}


def get_client() -> Client:
    """Return this process's client, and connect on first use. Concurrent threads get the same client."""
    pid = os.getpid()
    lock = _connect_locks.setdefault(pid, threading.Lock())
    with lock:
        if pid not in _clients or _clients[pid].is_closed:  # a fatal error closes a client
            _clients[pid] = connect(name=f"gunicorn {pid}")
        return _clients[pid]


get_client().ensure_path("/site")  # the start fails if no server can be reached


def app(environment: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
    client = get_client()
    visits = client.counter("/site/visits").add(1).value
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [f"visit {visits}, served by {client.name}\n".encode()]
