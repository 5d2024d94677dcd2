"""The locks of PostgreSQL and Redis, as applications use them. They wait for no disk and no replica."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from queue import SimpleQueue
from typing import Final

from tests.bench import postgresql
from tests.bench.machine import require, require_module
from tests.bench.places import Place
from tests.redis_server import running_redis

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

    with running_redis() as url, redis.Redis.from_url(url) as client:
        yield lambda name: client.lock(name, timeout=REDIS_TTL)
