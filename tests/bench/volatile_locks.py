"""The locks of PostgreSQL and Redis, as applications use them. They wait for no disk and no replica."""

import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from queue import SimpleQueue
from tempfile import TemporaryDirectory
from typing import Final

from coord.testing.local.ports import LOOPBACK, free_ports
from tests.bench import postgresql
from tests.bench.ensembles import START_TIMEOUT
from tests.bench.machine import require, require_module
from tests.bench.places import Place
from tests.waiting import wait_until

LockAt = Callable[[str], AbstractContextManager[object]]

REDIS_TTL: Final = 30  # seconds


@contextmanager
def advisory_locks(place: Place, connections: int) -> Iterator[LockAt]:
    """Run PostgreSQL, and yield its advisory locks. Each holder takes a connection from a pool."""
    require_module("psycopg", "psycopg")
    import psycopg

    pool = SimpleQueue()

    @contextmanager
    def lock(name: str) -> Iterator[None]:
        connection = pool.get()
        connection.execute("SELECT pg_advisory_lock(hashtextextended(%s, 0))", [name])
        yield
        connection.execute("SELECT pg_advisory_unlock(hashtextextended(%s, 0))", [name])
        pool.put(connection)

    with postgresql.primary_and_standby(place) as primary, ExitStack() as stack:
        for _ in range(connections):
            pool.put(stack.enter_context(psycopg.connect(primary, autocommit=True)))
        yield lock


@contextmanager
def redis_locks() -> Iterator[LockAt]:
    """Run one Redis server with its default settings, and yield redis-py's locks."""
    require("redis-server", "Redis", "redis-server")
    require_module("redis", "redis")
    import redis

    [port] = free_ports(1)
    command = ["redis-server", "--bind", LOOPBACK, "--port", str(port)]
    probe = ["redis-cli", "-h", LOOPBACK, "-p", str(port), "ping"]
    with TemporaryDirectory() as home, subprocess.Popen(command, cwd=home, stdout=subprocess.DEVNULL) as server:
        try:
            wait_until(
                lambda: subprocess.run(probe, capture_output=True, check=False).returncode == 0,
                "Redis is ready",
                timeout=START_TIMEOUT,
            )
            with redis.Redis(LOOPBACK, port) as client:
                yield lambda name: client.lock(name, timeout=REDIS_TTL)
        finally:
            server.kill()
