"""A program that is never run. `test_sync_stubs.py` lets mypy check the types that the client gives its users."""

import ssl
from contextlib import AbstractContextManager
from typing import assert_type

import coord_client
import coord_client.sync
from coord_client.renewal import Renewable
from coord_client.sync import ChangeStream, Client, Contender, Held, Lock, Set, Stat, Stream, Watch, Znode


def use_threads(client: Client, lock: Lock) -> None:
    assert_type(client.get("/a"), Znode)
    assert_type(client.create("/a"), str)
    assert_type(client.create("/a", include_stat=True), tuple[str, Stat])
    assert_type(client.get_and_watch("/a")[1], Watch)
    assert_type(client.watch("/a"), AbstractContextManager[ChangeStream])
    assert_type(client.transaction(Set("/a", b"")), list[str | Stat | None])
    assert_type(client.election("/a").watch_leader(), AbstractContextManager[Stream[Contender | None]])
    assert_type(lock.holders(), list[Contender])
    assert_type(lock.name, str)
    with lock as held:
        assert_type(held, Held)
        assert_type(held.token, int)


def use_client_per_process() -> None:
    assert_type(coord_client.sync.client_per_process(coord_client.sync.connect)(), Client)


async def use_replicated_state(client: coord_client.Client) -> None:
    async with client.replicated("/a", float) as records:
        assert_type(await records.update(lambda draft: len(draft)), int)  # noqa: PLW0108
        assert_type(records["a"], float)


def use_covariance(
    job: coord_client.PeriodicJob[coord_client.Run],
    job_in_threads: coord_client.sync.PeriodicJob[coord_client.sync.Run],
    passwords: Renewable[list[tuple[str, str]]],
    context: Renewable[ssl.SSLContext],
) -> None:
    _job: coord_client.PeriodicJob[coord_client.Run | None] = job
    _job_in_threads: coord_client.sync.PeriodicJob[coord_client.sync.Run | None] = job_in_threads
    coord_client.sync.connect(auth=passwords, tls=context)
