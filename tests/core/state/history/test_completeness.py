"""Segments, files and pages divide the history. No division may hide a change without reporting a gap."""

import pytest

from coord.core.frontend.handlers import changes
from coord.core.replica.disk_requests import ReadHistory, WriteHistory
from coord.core.state.history import change_history
from coord.core.state.history.files import merge_without_large_parts
from coord_protocol.errors import Code
from coord_protocol.extensions.changes import ReadChangesRequest
from coord_protocol.multi import encode_multi_request
from coord_protocol.records import ACL, OPEN_ACL_UNSAFE, Permission
from coord_protocol.requests import CreateMode, CreateRequest, OpCode
from tests.core.state.history.reading import FIRST, User, small_world, stall


def test_pages_that_end_inside_a_transaction_of_many_segments_skip_no_change(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(changes, "MAX_PAGE_BYTES", 1)
    user, paths = User(small_world()), [f"/job-{number}" for number in range(20)]

    creates = [(OpCode.CREATE, CreateRequest(path, b"", OPEN_ACL_UNSAFE, CreateMode.PERSISTENT)) for path in paths]
    user.do(OpCode.MULTI, encode_multi_request(creates))

    assert [path for path, _ in user.watched("/")] == paths
    assert [change.path for change in user.past("/").changes] == paths


def test_filter_of_joined_files_has_the_paths_of_all_segments() -> None:
    world = small_world()
    user, paths = User(world), [f"/job-{number}" for number in range(20)]
    for path in paths:
        user.create(path)
    User(world, is_operator=True).do(OpCode.SNAPSHOT)
    heads = [*world.leader.machine.history.files]

    joined, _ = merge_without_large_parts(
        heads, [world.disks[FIRST].history.read(ReadHistory(head)).body or b"" for head in heads]
    )

    assert len(heads) > 1
    assert [path for path in paths if not joined.may_have(path)] == []


def test_watch_ends_at_a_change_whose_acl_was_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    """The client may read the znode, so the change must not count as hidden."""
    monkeypatch.setattr(change_history, "MAX_BACKLOG_BYTES", 100_000)
    world = small_world()
    user = User(world)
    stall(world, WriteHistory, monkeypatch)
    readers = [ACL(Permission.READ, "digest", f"{number}:{'x' * 800}") for number in range(30)]
    acl = (ACL(Permission.ALL, "ip", "10.1.2.3"), *readers)
    user.create("/a", acl=acl)
    request = ReadChangesRequest("/a", is_recursive=True, after=0, skip=0, watch=False)
    assert user.client.ask(OpCode.READ_CHANGES, request).code == Code.OK

    user.create("/large", bytes(90_000))

    assert world.leader.machine.history.start == (0, 0)
    assert user.client.ask(OpCode.READ_CHANGES, request).code == Code.HISTORY_COMPACTED
