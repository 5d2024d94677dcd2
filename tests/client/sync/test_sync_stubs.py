"""Tests of the stubs of `coord_client.sync`: up to date, and correct for a type checker."""

from contextlib import AbstractContextManager
from typing import assert_type

import pytest

import coord_client.sync
from coord_client.sync import ChangeStream, Client, Contender, Held, Lock, Set, Stat, Stream, Watch, Znode
from tests.client.sync.sync_stubs import PATH, Stub


@pytest.mark.needs("ci group")
def test_stubs_are_up_to_date() -> None:
    assert PATH.read_text() == Stub().text(), "run `uv run --group ci python -m tests.client.sync.sync_stubs`"


def test_declared_names_exist_at_run_time() -> None:
    """Check names and function parameters at run time."""
    for name in coord_client.sync.__all__:
        assert getattr(coord_client.sync, name) is not None
    for function in ("get", "create", "watch", "lock", "close"):
        assert callable(getattr(Client, function))
    assert coord_client.Client.get.__doc__
    assert Client.get.__doc__ == coord_client.Client.get.__doc__.replace("await ", "")
    assert Client.watch.__doc__
    assert "async with" not in Client.watch.__doc__


def what_a_type_checker_knows(client: Client, lock: Lock) -> None:
    """Never called; checked by mypy."""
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
