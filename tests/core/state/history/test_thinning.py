"""What the archive drops at its size limit. `test_large_parts.py` has longer stories."""

import errno
from random import Random

import pytest

from coord_protocol.errors import Code
from coord_protocol.extensions.changes import ChangesPage, ReadChangesRequest
from coord_protocol.requests import OpCode
from tests.core.state.history.reading import User, end_file, failing, files_of, small_world, stored_bytes

MAX_BYTES = 40_000


def create_large(user: User, parent: str = "", number: int = 12) -> list[bytes]:
    """Create znodes with values that cannot be compressed. Each value fills a file, and eight fill `MAX_BYTES`."""
    values = [Random(seed).randbytes(MAX_BYTES // 8) for seed in range(number)]
    for name, value in enumerate(values):
        user.create(f"{parent}/{name}", value)
    return values


def test_oldest_large_values_give_way_and_their_changes_stay() -> None:
    world = small_world(max_bytes=MAX_BYTES)
    user = User(world)

    values = create_large(user)

    past = user.past("/")
    assert (past.values, past.has_gap) == ([None] * 5 + values[5:], False)
    assert len(stored_bytes(world)) < 1.1 * MAX_BYTES
    assert len([head for head in world.leader.machine.history.files if not head.large_bytes]) < 5, "files are joined"


def test_watch_delivers_the_changes_before_a_dropped_value_and_then_ends() -> None:
    user = User(small_world(max_bytes=MAX_BYTES))
    user.create("/a", b"small")
    user.create("/a/large", Random(99).randbytes(MAX_BYTES // 8))
    create_large(user)
    request = ReadChangesRequest("/a", is_recursive=True, after=0, skip=0, watch=False)

    page = user.client.call(OpCode.READ_CHANGES, request, ChangesPage)
    request.after, request.skip = page.after, page.skip

    assert ([change.data for change in page.changes], page.has_more) == ([b"small"], True)
    assert user.client.ask(OpCode.READ_CHANGES, request).code == Code.HISTORY_COMPACTED


def test_file_with_few_large_values_keeps_them() -> None:
    world = small_world(max_bytes=4 * MAX_BYTES)
    user, value = User(world), Random(0).randbytes(600)
    user.create("/config", value)
    end_file(world)

    for number in range(10):
        user.create(f"/{number}", Random(number).randbytes(MAX_BYTES // 2))

    assert user.past("/").values[:2] == [value, None]


def test_thinned_files_of_different_ages_are_not_joined() -> None:
    """A file expires with its newest change."""
    world = small_world(max_bytes=MAX_BYTES, max_age=10.0)
    user = User(world)
    user.create("/old")
    end_file(world)
    old = world.leader.machine.history.files[0]
    world.pass_time(0.5, step=0.25)

    create_large(user)

    assert world.leader.machine.history.files[0] == old


def test_newest_large_value_stays_while_small_changes_give_way() -> None:
    user = User(small_world(max_bytes=8000))
    user.count("/small", 400)
    value = Random(0).randbytes(1000)

    user.create("/large", value)
    user.count("/later", 60)

    assert user.past("/small").has_gap
    assert user.past("/large").values == [value]


def test_oldest_files_are_removed_if_thinning_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    world = small_world(max_bytes=MAX_BYTES)
    user = User(world)
    monkeypatch.setattr(files_of(world), "rename", failing(errno.EIO))

    values = create_large(user)

    past = user.past("/")
    assert (past.values, past.has_gap) == (values[5:], True)
    assert len(stored_bytes(world)) < 1.1 * MAX_BYTES
