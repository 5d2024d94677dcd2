"""Run one behaviour test with several client APIs and several servers.

    @in_every_way
    async def test_a_lock_passes_on(world: ClientWorld) -> None:
        async with world.connect(name="one") as client:
            async with client.lock("/lock"):
                ...

Each such test runs with coord on trio, on asyncio and on plain threads (`coord_client.sync`, see `in_threads`), and
with ZooKeeper on trio (in the tier of `.ci/run`). All clients of a test have the same new path as their
root. Tests that need an extension are marked `@in_every_way(extensions=True)` and run only with coord. Tests that need
the body of a scope to be cancelled outside of client calls are marked `@in_every_way(cancels_body=True)` and do not run
on threads, where this is impossible.
"""

import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import TYPE_CHECKING, Any, Final, overload

import anyio
import pytest

from coord.admin import Admin
from coord_client import Client
from coord_client._connecting import open_client
from tests.client.in_threads import Threads

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

WAYS: Final = ("trio", "asyncio", "threads")
SESSION_TIMEOUT: Final = 8.0  # seconds; the minimum of ZooKeeper is 4

Test = Callable[["ClientWorld"], Awaitable[None]]


class ClientWorld:
    """A server, a new root path on it, and the client API under test."""

    def __init__(self, server: str, *, is_coord: bool, threads: Threads | None = None) -> None:
        self.server = server
        """Address of the server: host:port."""
        self.is_coord = is_coord
        self._threads = threads
        self.root = f"/tests-{os.urandom(8).hex()}"

    def connect(self, **options: Any) -> AbstractAsyncContextManager[Client]:
        """Connect a client with this world's root path. Options as for `coord_client.connect`."""
        return self._connect(**options)

    @asynccontextmanager
    async def _connect(self, **options: Any) -> AsyncIterator[Client]:
        async with self.connect_to(f"{self.server}{self.root}", **options) as client:
            await client.ensure_path("/")
            yield client

    @asynccontextmanager
    async def admin(self) -> AsyncIterator[Admin]:
        """Connect an operator. Its client is async in every way, because `Admin` takes no client for threads."""
        async with open_client(self.server) as client:
            yield Admin(client)

    def connect_to(self, hosts: str, **options: Any) -> AbstractAsyncContextManager[Client]:
        """Connect a client to any server and root path."""
        options = {"session_timeout": SESSION_TIMEOUT, **options}
        if self._threads is not None:
            return self._threads.connect(hosts, **options)
        return open_client(hosts, **options)


_WITH_THREADS = pytest.param("threads", "coord", marks=pytest.mark.ci)
"""The API for threads only wraps the asynchronous API. In the default tier, `test_sync.py` tests that."""


@overload
def in_every_way(test: Test) -> Callable[..., None]: ...
@overload
def in_every_way(
    *, extensions: bool = ..., cancels_body: bool = ..., ways: Sequence[str] = ...
) -> Callable[[Test], Callable[..., None]]: ...
def in_every_way(
    test: Test | None = None, *, extensions: bool = False, cancels_body: bool = False, ways: Sequence[str] = WAYS
) -> Callable[..., None] | Callable[[Test], Callable[..., None]]:
    """See the module docstring."""

    def decorate(test: Test) -> Callable[..., None]:
        @pytest.mark.e2e
        @pytest.mark.parametrize(
            ("way", "server_kind"),
            [
                *((way, "coord") for way in ways if way != "threads"),
                *([_WITH_THREADS] if "threads" in ways and not cancels_body else []),
                *([] if extensions else [pytest.param("trio", "zookeeper", marks=pytest.mark.needs("zookeeper"))]),
            ],
        )
        def run(way: str, server_kind: str, request: pytest.FixtureRequest) -> None:
            server: str = request.getfixturevalue(f"{server_kind}_address")
            is_coord = server_kind == "coord"
            if way != "threads":
                anyio.run(test, ClientWorld(server, is_coord=is_coord), backend=way)
                return
            threads = Threads()
            try:
                anyio.run(test, ClientWorld(server, is_coord=is_coord, threads=threads), backend="asyncio")
            finally:
                threads.close()

        run.__name__ = getattr(test, "__name__", "")
        run.__doc__ = test.__doc__
        return run

    return decorate if test is None else decorate(test)
