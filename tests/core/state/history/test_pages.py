"""Which changes a request for the history selects, and when it reports a gap."""

from typing import Any

import pytest
from msgspec.structs import replace

from coord.core.frontend.handlers import changes
from coord.core.state.history.changes import Access
from coord.core.state.history.recorder import MAX_REPEATED_DATA_BYTES
from coord.core.state.znodes.applications import record_of
from coord.core.state.znodes.tree import CONFIG_PATH
from coord_protocol.errors import Code
from coord_protocol.extensions.changes import ChangesPage, ReadChangesRequest
from coord_protocol.extensions.history import DROPPED_ACL, HistoryPage, HistoryScope, ReadHistoryRequest
from coord_protocol.extensions.operators import EndLeaseRequest
from coord_protocol.extensions.znodes import RaiseSequenceRequest
from coord_protocol.multi import encode_multi_request
from coord_protocol.records import ACL, EventType, Permission
from coord_protocol.requests import ANY_VERSION, CreateMode, OpCode, SetDataRequest
from tests.core.crdt_subtrees import crdt_world
from tests.core.sdk_requests import acquire_lease, taking_over
from tests.core.state.history.reading import User, small_world
from tests.core.world import Answer, World

OTHER_ADDRESS = (ACL(Permission.ALL, "ip", "10.9.9.9"),)


def query(user: User, path: str = "/a", scope: int = HistoryScope.SUBTREE, **fields: Any) -> Answer:
    unlimited = {"before": 2**62, "skip": 0, "since_zxid": 0, "since_ms": 0, "until_ms": 0, "max_data_bytes": -1}
    arguments: dict[str, Any] = {"only_ephemeral": False, **unlimited, **fields}
    return user.client.ask(OpCode.READ_HISTORY, ReadHistoryRequest(path, scope, **arguments))


def page_of(answer: Answer) -> HistoryPage:
    assert answer.code == Code.OK
    return HistoryPage.decode(answer.body)


def values_of(answer: Answer) -> list[bytes | None]:
    """Return the new values in a page, the oldest first."""
    return [version.data for change in page_of(answer).changes[::-1] for version in change.new_znode]


def resume(user: User, after: int, path: str = "/a", *, skip: int = 0, is_recursive: bool = True) -> Answer:
    return user.client.ask(OpCode.READ_CHANGES, ReadChangesRequest(path, is_recursive, after, skip, watch=False))


def erase(world: World) -> int:
    """Erase the history, and return the zxid after which it begins again."""
    User(world, is_operator=True).do(OpCode.ERASE_HISTORY)
    return world.leader.status().history.zxid


@pytest.mark.parametrize(
    ("scope", "values"),
    [(HistoryScope.ZNODE, [b"a"]), (HistoryScope.CHILDREN, [b"a", b"b"]), (HistoryScope.SUBTREE, [b"a", b"b", b"c"])],
)
def test_scope_has_no_sibling_whose_name_begins_alike(scope: HistoryScope, values: list[bytes]) -> None:
    user = User(World())
    for path in "/a", "/ax", "/a/b", "/a/b/c":
        user.create(path, path[-1].encode())

    assert values_of(query(user, scope=scope)) == values


def test_query_selects_the_changes_after_its_start_and_up_to_its_end() -> None:
    world = World()
    user = User(world)
    for path in "/a", "/a/1", "/a/2", "/a/3":
        world.pass_time(0.01)
        user.create(path, path[-1].encode())
    _, last, first, _ = page_of(query(user)).changes

    assert values_of(query(user, since_ms=first.time_ms, until_ms=last.time_ms)) == [b"2"]
    assert values_of(query(user, since_zxid=first.zxid, before=last.zxid)) == [b"2"]


def test_query_can_leave_out_persistent_znodes_and_the_ends_of_values() -> None:
    user = User(World())
    user.create("/a", b"persistent")
    user.create("/a/b", b"ephemeral", flags=CreateMode.EPHEMERAL)

    assert values_of(query(user, only_ephemeral=True)) == [b"ephemeral"]
    assert values_of(query(user, max_data_bytes=3)) == [b"per", b"eph"]
    assert values_of(query(user, max_data_bytes=0)) == [b"", b""]


def test_query_reports_a_gap_exactly_if_it_reaches_before_the_history() -> None:
    world = World()
    user = User(world)
    zxid = erase(world)
    start_ms = world.leader.machine.time_ms
    world.pass_time(0.01)
    user.create("/a")

    assert [page_of(query(user, since_zxid=since)).has_gap for since in (zxid - 1, zxid)] == [True, False]
    assert [page_of(query(user, since_ms=since)).has_gap for since in (start_ms - 1, start_ms)] == [True, False]
    assert page_of(query(user, before=zxid - 1, since_ms=start_ms)).has_gap


def test_watch_resumes_from_the_start_of_the_history_and_not_from_before_it() -> None:
    world = World()
    user = User(world)
    zxid = erase(world)
    user.create("/a")

    assert [change.path for change in ChangesPage.decode(resume(user, zxid).body).changes] == ["/a"]
    assert resume(user, zxid - 1).code == Code.HISTORY_COMPACTED


def test_watch_that_comes_from_a_member_that_is_ahead_keeps_its_position() -> None:
    page = ChangesPage.decode(resume(User(World()), after=1000, skip=2).body)

    assert (page.after, page.skip, page.has_more) == (1000, 2, False)


@pytest.mark.parametrize(
    ("change", "path"),
    [
        ("write", "/a"),
        ("deletion", "/a"),
        ("deletion", "/a/b/c"),
        ("closed descendant", "/a"),
        ("closed ancestor", "/a/b/missing"),
        ("large subtree", "/a"),
    ],
)
def test_watch_from_before_the_history_ends_unless_readable_znodes_prove_that_it_has_missed_nothing(
    change: str, path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World()
    user = User(world)
    for each in "/a", "/a/b", "/a/b/c":
        user.create(each)
    after = world.leader.machine.applied_index
    erase(world)
    assert ChangesPage.decode(resume(user, after, path).body).is_partial

    if change == "write":
        user.set("/a/b/c", b"")
    elif change == "deletion":
        user.delete("/a/b/c")
    elif change == "large subtree":
        monkeypatch.setattr(changes, "MAX_COMPARED_ZNODES", 2)
    else:
        user.set_acl("/a/b", OTHER_ADDRESS)

    assert resume(user, after, path).code == Code.HISTORY_COMPACTED


def test_page_of_a_crdt_subtree_is_partial() -> None:
    user = User(crdt_world("counter", size=1))

    assert [ChangesPage.decode(resume(user, 0, path).body).is_partial for path in ("/m", "/plain")] == [True, False]


def test_page_that_skips_files_continues_after_the_last_skipped_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(changes, "MAX_SKIPPED_FILES", 2)
    user = User(small_world())
    user.create("/a", b"0")
    for value in b"1", b"2":
        user.count(f"/busy-{value.decode()}", 150)
        user.set("/a", value)

    assert user.past("/a").values == [data for _, data in user.watched("/a")] == [b"0", b"1", b"2"]


def test_acl_in_the_history_hides_its_digests_from_readers() -> None:
    world = World()
    user = User(world)
    user.create("/a", acl=(ACL(Permission.READ, "world", "anyone"), ACL(Permission.ALL, "digest", "ann:c2VjcmV0")))

    assert b"c2VjcmV0" not in query(user).body
    assert b"c2VjcmV0" in query(User(world, is_operator=True)).body


def test_invalid_request_is_refused() -> None:
    user = User(World())

    answers = query(user, "a"), query(user, scope=9), query(user, skip=-1), resume(user, 0, "a"), resume(user, -1)

    assert {answer.code for answer in answers} == {Code.BAD_ARGUMENTS}


def test_watch_without_recursion_reports_the_znode_and_its_list_of_children() -> None:
    user = User(World())
    for path in "/a", "/a/b", "/a/b/c":
        user.create(path)
        user.set(path, b"")
    user.delete("/a/b/c", "/a/b")

    page = ChangesPage.decode(resume(user, 0, is_recursive=False).body)

    assert [(change.type, change.path) for change in page.changes] == [
        (EventType.CREATED, "/a"),
        (EventType.DATA_CHANGED, "/a"),
        (EventType.CREATED, "/a/b"),
        (EventType.DELETED, "/a/b"),
    ]


def test_page_ends_at_its_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(changes, "MAX_PAGE_BYTES", 1500)
    user = User(World())
    for path in "/a", "/a/b", "/a/c":
        user.create(path, bytes(1000))

    for page in ChangesPage.decode(resume(user, 0).body), page_of(query(user)):
        assert (len(page.changes), page.has_more) == (2, True)


def test_watch_from_before_a_restore_ends_although_its_znodes_look_unchanged() -> None:
    """The restore may have undone changes that the client has seen. It creates the configuration's znode anew."""
    world = World()
    user, znodes = User(world), world.leader.machine.znodes
    user.create("/a")
    after = world.leader.machine.applied_index
    znodes[CONFIG_PATH] = replace(znodes[CONFIG_PATH], czxid=erase(world))

    assert resume(user, after).code == Code.HISTORY_COMPACTED


def test_past_of_an_application_is_hidden_from_other_clients_although_its_acls_are_open() -> None:
    world = World()
    operator, stranger = User(world, is_operator=True), User(world)
    operator.create("/shop", b"secret")
    operator.create(record_of("shop"), b"CN=coord-app:shop.000000000001")

    assert b"secret" not in stranger.past("/").values
    assert ("/shop", b"secret") not in stranger.watched("/")


def test_watch_passes_a_hidden_change_although_one_of_its_acls_was_dropped() -> None:
    """An error would tell the client that the change exists."""
    world = World()
    user, operator = User(world), User(world, is_operator=True)
    user.create("/a")
    operator.create("/a/hidden", acl=OTHER_ADDRESS)
    change = world.leader.machine.history.segments[-1].change(-1)
    change.access = Access(OTHER_ADDRESS, ((len("/a"), DROPPED_ACL),))

    page = ChangesPage.decode(resume(user, 0).body)

    assert ([change.path for change in page.changes], page.is_partial) == (["/a"], True)


def test_client_without_access_to_the_root_sees_only_its_own_name() -> None:
    world = World()
    ann, bob = User(world, name="ann"), User(world, name="bob")
    ann.create("/a")
    bob.set("/a", b"")

    User(world, is_operator=True).set_acl("/", OTHER_ADDRESS)

    assert [(one.author.kind, one.author.name) for one in ann.past("/a").changes] == [
        ("session", "ann"),
        ("session", ""),
    ]


def test_holder_of_a_lock_can_be_a_lease() -> None:
    user = User(World())
    lease = acquire_lease(user.client, "/lock", "job")

    owner = user.past("/lock").changes[-1].owner

    assert (owner.id, owner.kind, owner.name) == (lease, "lease", "job")


@pytest.mark.parametrize(
    ("length", "is_recorded"), [(MAX_REPEATED_DATA_BYTES, True), (MAX_REPEATED_DATA_BYTES + 1, False)]
)
def test_raised_sequence_repeats_only_short_data(length: int, is_recorded: bool) -> None:
    user = User(World())
    user.create("/a", bytes(length))

    user.do(OpCode.MULTI, encode_multi_request([(OpCode.RAISE_SEQUENCE, RaiseSequenceRequest("/a", 9))]))

    assert user.past("/a").values[-1] == (bytes(length) if is_recorded else None)


@pytest.mark.parametrize("is_repeated", [False, True], ids=["creations", "repeated writes"])
def test_segment_ends_at_the_time_of_its_last_change(is_repeated: bool) -> None:
    """Queries by time and the age limit rely on that time."""
    world = small_world()
    user = User(world)
    user.create("/a")
    for number in range(12):
        world.pass_time(0.01)
        if is_repeated:
            user.set("/a", b"")
        else:
            user.create(f"/a/{number}")

    *closed, _ = world.leader.machine.history.segments

    assert closed
    assert [segment.end_ms for segment in closed] == [segment.rows[-1].time_ms for segment in closed]


def test_only_the_writes_of_a_successful_multi_are_recorded() -> None:
    user = User(World())
    user.create("/a", b"first")

    for data, last_path in (b"reverted", "/missing"), (b"kept", "/a"):
        writes = [(OpCode.SET_DATA, SetDataRequest(path, data, ANY_VERSION)) for path in ("/a", last_path)]
        user.do(OpCode.MULTI, encode_multi_request(writes))

    assert user.past("/a").values == [b"first", b"kept", b"kept"]


def test_new_acl_wakes_a_watch_and_is_recorded_without_the_data() -> None:
    world = World()
    watcher, writer = User(world), User(world)
    writer.create("/a", b"data")
    watcher.do(OpCode.READ_CHANGES, ReadChangesRequest("/a", is_recursive=True, after=0, skip=0, watch=True))

    writer.set_acl("/a", (ACL(Permission.READ, "world", "anyone"),))

    assert len(watcher.client.frames) == 1
    assert writer.past("/a").values == [b"data", None]


def test_takeover_records_both_owners_and_revocation_records_the_operator() -> None:
    world = World()
    user, operator = User(world), User(world, is_operator=True)
    old = acquire_lease(user.client, "/lock", "job")
    user.do(*taking_over())
    takeover = user.past("/lock").changes[-1]
    new = takeover.new_znode[0].stat.ephemeral_owner

    operator.do(OpCode.END_LEASE, EndLeaseRequest(new))

    assert takeover.old_znode[0].stat.ephemeral_owner == old != new
    (deletion,) = (change for change in operator.past("/lock").changes if change.reason)
    assert (deletion.author.id, deletion.owner.id) == (operator.id, new)


def test_page_says_from_which_transaction_on_the_history_is_complete() -> None:
    world = small_world(max_bytes=0)
    user = User(world)
    user.create("/a")
    user.do(OpCode.MULTI, encode_multi_request([(OpCode.SET_DATA, SetDataRequest("/a", b"", ANY_VERSION))] * 50))

    page = page_of(query(user))

    assert (page.reaches_zxid, page.reaches_ms) == (page.changes[0].zxid, page.changes[0].time_ms)
    assert resume(user, page.reaches_zxid - 1).code == Code.HISTORY_COMPACTED


def test_present_acl_of_a_descendant_also_hides_its_past() -> None:
    user = User(World())
    user.create("/a")
    user.create("/a/b", b"secret")

    user.set_acl("/a/b", OTHER_ADDRESS)

    assert b"secret" not in user.past("/a").values


def test_recursive_watch_is_woken_by_a_write_to_a_descendant() -> None:
    world = World()
    watcher, writer = User(world), User(world)
    for path in "/a", "/a/b":
        writer.create(path)
    watcher.do(OpCode.READ_CHANGES, ReadChangesRequest("/a", is_recursive=True, after=0, skip=0, watch=True))

    writer.set("/a/b", b"")

    assert len(watcher.client.frames) == 1
