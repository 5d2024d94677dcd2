"""The range of the history has no holes, whatever happens to its segments and files."""

import pytest
from msgspec.structs import replace

from coord.core.state.history import change_history, last_acls
from coord.core.state.history.change_history import MAX_ATTEMPTS, MAX_CACHED_FILES, ChangeHistory
from coord.core.state.history.changes import Access, HistorySegment, Position, RecordedChange
from coord.core.state.history.files import (
    FileHead,
    decode_body,
    encode_body,
    encode_segment,
    merge_without_large_parts,
    name_of,
)
from coord.core.state.history.large_parts import MAX_SMALL_BYTES, drop_large_parts
from coord.core.state.history.last_acls import LastAcl, LastAcls, hash_path
from coord.core.state.history.path_filter import MAX_KEYS, SECRET_BYTES, build_filter, may_have
from coord.core.state.znodes.acl import CLOSED, OPEN, Acl
from coord_protocol.extensions.history import DROPPED_ACL
from coord_protocol.records import ACL, EventType, Permission

CLUSTER = 7
SECRET = bytes(SECRET_BYTES)
OWNER = (ACL(Permission.ALL, "ip", "10.0.0.1"),)
LONG_ACL = tuple(ACL(Permission.READ, "digest", f"{number}:{'x' * 800}") for number in range(60))
LARGE = bytes(MAX_SMALL_BYTES + 1)


def creation(zxid: int, data: bytes = b"") -> RecordedChange:
    path = f"/{zxid}"
    return RecordedChange(
        zxid, zxid, EventType.CREATED, path, 0, None, None, None, data, 0, 0, 0, 0, 0, 0, 0, 0, 0, None
    )


def last_acl(zxid: int, path: str = "/closed", acl: Acl = OWNER) -> LastAcl:
    return LastAcl(hash_path(path), zxid, acl)


def head(start: int, end: int, *entries: LastAcl) -> FileHead:
    """Return the head of a file. The time of each change is its zxid."""
    return FileHead(CLUSTER, Position(start), start, Position(end), end, 0, 0, [*entries], build_filter([], SECRET))


def history_with(*heads: FileHead, memory_bytes: int = 1 << 20) -> ChangeHistory:
    """Return the history of a member that has started with these files, and with a snapshot at zxid 30."""
    history = ChangeHistory(memory_bytes)
    history.restart(30, 30)
    history.use_files(heads[::-1])
    return history


def three_files() -> ChangeHistory:
    return history_with(head(0, 10, last_acl(10, "/first")), head(10, 20, last_acl(11, "/second")), head(20, 30))


def ranges(*heads: FileHead) -> list[tuple[int, int]]:
    return [(one.start.zxid, one.end.zxid) for one in heads]


def segment_of(*changes: RecordedChange) -> HistorySegment:
    """Return a closed segment that starts before the first change's zxid."""
    history = ChangeHistory()
    history.restart(changes[0].zxid - 1, changes[0].zxid - 1)
    for change in changes:
        history.record(change)
    history.flush(changes[-1].zxid + 1, changes[-1].zxid + 1)
    return history.segments[0]


def body_of(*segments: HistorySegment) -> bytes:
    return encode_body(encode_segment(segment).raw for segment in segments)


# The list of files


@pytest.mark.parametrize(
    ("zxid", "before", "after"),
    [(0, [], [0, 10, 20]), (10, [0], [10, 20]), (11, [10, 0], [10, 20]), (30, [20, 10, 0], []), (31, [], [])],
)
def test_files_are_found_on_both_sides_of_a_position(zxid: int, before: list[int], after: list[int]) -> None:
    history = three_files()

    assert [one.start.zxid for one in history.files_before(Position(zxid))] == before
    assert [one.start.zxid for one in history.files_after(Position(zxid))] == after


def test_removed_file_takes_its_range_and_only_its_last_acls_with_it() -> None:
    history = three_files()

    history.forget_files(Position(10))

    assert (history.start, history.start_ms, ranges(*history.take_obsolete())) == ((10, 0), 10, [(0, 10)])
    assert [*history.files_after(Position(9))] == []
    assert [history.last_acls.find(path, 0) for path in ("/first", "/second")] == [None, OWNER]
    assert history.take_obsolete() == []


@pytest.mark.parametrize(
    ("written", "is_stored", "expected"),
    [
        (head(30, 40), True, [(20, 30), (30, 40)]),
        (head(10, 20), True, [(10, 20), (20, 30)]),
        (head(10, 25), True, [(10, 20), (20, 30)]),
        (head(31, 40), True, None),
        (head(25, 40), True, None),
        (head(10, 19), True, None),
        (head(20, 25), True, None),
        (head(30, 40), False, None),
        (head(10, 20), False, None),
    ],
)
def test_written_file_is_kept_only_if_it_is_durable_and_leaves_no_hole(
    written: FileHead, is_stored: bool, expected: list[tuple[int, int]] | None
) -> None:
    history = history_with(head(20, 30))

    history.on_written(written, is_stored=is_stored)

    assert ranges(*history.files) == (expected or [(20, 30)])
    assert history.take_obsolete() == ([] if expected else [written])


def test_older_file_that_ends_within_a_transaction_brings_the_last_acls_of_that_transaction() -> None:
    history = history_with(replace(head(20, 30), start=Position(20, 5)))

    history.on_written(head(10, 25, last_acl(21, "/a"), last_acl(22, "/b")), is_stored=True)

    assert history.files[0].last_acls == [last_acl(21, "/a")]
    assert history.last_acls.find("/a", 0) == OWNER


def test_snapshot_waits_for_its_history_until_several_writes_in_a_row_have_failed() -> None:
    history = history_with()
    may_write = []

    for is_stored in [False] * MAX_ATTEMPTS + [True]:
        history.on_written(head(30, 40), is_stored=is_stored)
        may_write.append(history.is_stored_or_failing(41))

    assert may_write == [False] * (MAX_ATTEMPTS - 1) + [True, False]
    assert history.is_stored_or_failing(40)


def test_snapshot_waits_for_the_rest_of_its_last_transaction() -> None:
    history = history_with()

    history.on_written(replace(head(30, 40), end=Position(39, 5)), is_stored=True)

    assert not history.is_stored_or_failing(40)


def test_thinned_file_replaces_exactly_its_files() -> None:
    history = three_files()

    history.on_thinned([*history.files][:2], head(0, 20))

    assert (ranges(*history.files), ranges(*history.take_obsolete())) == ([(0, 20), (20, 30)], [(10, 20)])


def test_restart_drops_all_files_also_those_that_the_disk_is_reading_or_thinning() -> None:
    history = three_files()
    first, second, _ = history.files
    history.on_read(history.read(first), b"cached", ())
    read = history.read(second)

    history.restart(50, 50)
    history.on_read(read, b"erased", ())
    history.on_thinned([first], head(0, 10))

    assert (history.start, history.stored_until, [*history.files]) == ((50, 0), (50, 0), [])
    assert (read.body, history.read(first).body, history.last_acls.memory) == (None, None, 0)
    assert len(history.take_obsolete()) == 3


def test_only_the_latest_reads_stay_in_memory() -> None:
    history = history_with(*(head(start, start + 1) for start in range(29 - MAX_CACHED_FILES, 30)))

    for one in history.files:
        history.on_read(history.read(one), one.name.encode(), ())

    first, *others = history.files
    assert history.read(first).body is None
    assert [history.read(one).body for one in others] == [one.name.encode() for one in others]


def test_names_of_files_sort_like_their_positions() -> None:
    names = [name_of(Position(*position)) for position in [(9, 0), (9, 2), (9, 16), (16, 0), (1 << 40, 0)]]

    assert sorted(set(names)) == names


# Segments in memory


def test_segment_that_waits_for_the_disk_stays_although_it_is_too_old() -> None:
    history = history_with()
    history.record(creation(31))
    history.flush(32, 32)

    history.forget_segments(lambda segment: True)
    assert history.segments[0].start == (30, 0)

    history.on_written(head(30, 32), is_stored=True)
    history.forget_segments(lambda segment: True)
    assert (history.start, history.segments[0].start) == ((30, 0), (32, 0))


def test_overflow_of_the_backlog_also_removes_the_files_before_the_lost_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(change_history, "MAX_BACKLOG_BYTES", 10_000)
    history = history_with(head(20, 30), memory_bytes=5000)

    for zxid in range(31, 60):
        history.record(creation(zxid))

    assert [*history.files] == []
    assert history.start == history.stored_until == history.segments[0].start > (30, 0)


def test_large_values_of_a_backlog_give_way_oldest_first_before_any_change(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_history, "MAX_BACKLOG_BYTES", 40_000)
    history = history_with(memory_bytes=5000)

    for zxid in range(31, 41):
        history.record(creation(zxid, bytes(10_000)))

    assert [row.data for segment in history.segments for row in segment.rows] == [10_000] * 8 + [bytes(10_000)] * 2


@pytest.mark.parametrize("data", [b"", bytes(3000)], ids=["small", "large"])
def test_history_without_a_disk_keeps_the_newest_changes_within_its_memory(data: bytes) -> None:
    history = ChangeHistory(memory_bytes=20_000)

    for zxid in range(1, 101):
        history.record(creation(zxid, data))

    zxids = [zxid for segment in history.segments for zxid in segment.zxids]
    assert zxids == list(range(history.start.complete_after + 1, 101))
    assert 10_000 < len(zxids) * (change_history.CHANGE_BYTES + len(data)) <= 20_000


def test_restart_makes_all_memory_available_again() -> None:
    history = ChangeHistory(memory_bytes=20_000)
    for zxid in range(1, 40):
        history.record(creation(zxid))

    history.restart(40, 40)
    for zxid in range(41, 60):
        history.record(creation(zxid))

    assert history.start == (40, 0)


def test_backlog_is_thinned_again_after_the_disk_has_caught_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_history, "MAX_BACKLOG_BYTES", 40_000)
    history = history_with(memory_bytes=5000)

    for first in 31, 41, 51:
        for zxid in range(first, first + 10):
            history.record(creation(zxid, bytes(10_000)))
        stored = replace(head(0, 0), start=history.stored_until, end=history.segments[-1].start)
        history.on_written(stored, is_stored=True)

    assert (history.start, len(history.files)) == ((30, 0), 3)


@pytest.mark.parametrize(
    ("after", "limit", "zxids"), [(30, 4, [31, 32, 33, 34]), (31, 3, [32, 33, 34]), (30, 3, None), (29, 9, None)]
)
def test_newest_rows_are_complete_or_missing(after: int, limit: int, zxids: list[int] | None) -> None:
    history = history_with(memory_bytes=9000)
    for zxid in range(31, 35):
        history.record(creation(zxid))

    rows = history.newest_rows(Position(after), limit)

    assert (rows and sorted(row.zxid for row in rows)) == zxids


def test_flush_within_a_transaction_ends_after_its_recorded_changes() -> None:
    history = history_with()
    for _ in range(2):
        history.record(creation(31))

    history.flush(30, 31)
    history.record(creation(31))

    assert history.flush_until == history.segments[0].end == (30, 2)
    assert history.segments[1].position_after(0) == (30, 3)


@pytest.mark.parametrize(("position", "index"), [((30, 0), 0), ((30, 3), 1), ((30, 9), 2), ((31, 0), 2), ((31, 1), 3)])
def test_position_within_a_transaction_counts_the_changes_of_earlier_segments(
    position: tuple[int, int], index: int
) -> None:
    segment = HistorySegment(Position(30, 2), 0, Position(40), 0, zxids=[31, 31, 32, 32], paths=[], rows=[])

    assert segment.index_of(Position(*position)) == index


def test_transaction_is_incomplete_if_the_history_begins_within_it() -> None:
    assert (Position(30, 0).complete_after, Position(30, 1).complete_after) == (30, 31)


# The content of files


def test_file_has_each_change_with_its_large_values_and_its_acls() -> None:
    changes = [creation(zxid, b"%d" % zxid) for zxid in range(1, 70)]
    changes[1].access = Access(OWNER, ((1, LONG_ACL), (2, CLOSED)))
    changes[66] = replace(changes[66], data=LARGE + b"new", replaced=(LARGE + b"old", 1, 2, 3, 4, 5))

    (segment,) = decode_body(head(0, 70), body_of(segment_of(*changes)))

    def content(change: RecordedChange) -> object:
        return change.path, change.data, change.replaced, change.acl, change.ancestor_acls

    assert [content(segment.change(index)) for index in reversed(range(69))] == [*map(content, changes[::-1])]


@pytest.mark.parametrize("place", ["memory", "file"])
def test_dropped_parts_leave_the_lengths_of_values_and_closed_acls(place: str) -> None:
    small = replace(creation(1, LARGE[1:]), access=Access(LONG_ACL, ((1, OWNER),)))
    large = replace(creation(2, LARGE), access=Access(OWNER, ((1, LONG_ACL),)), replaced=(LARGE * 2, 1, 2, 3, 4, 5))
    segment = segment_of(small, large)

    if place == "memory":
        drop_large_parts(segment)
    else:
        (segment,) = decode_body(*merge_without_large_parts([head(0, 3)], [body_of(segment)]))

    small, large = segment.change(0), segment.change(1)
    assert (small.data, small.acl, small.ancestor_acls) == (LARGE[1:], DROPPED_ACL, ((1, OWNER),))
    assert (large.acl, large.ancestor_acls) == (OWNER, ((1, DROPPED_ACL),))
    assert [(one.data, one.stat.data_length) for one in (large.znode(), large.old_znode())] == [
        (None, len(LARGE)),
        (None, 2 * len(LARGE)),
    ]


def test_joined_file_has_the_times_and_the_last_acls_of_all_its_files() -> None:
    heads = [head(0, 2, last_acl(1)), head(2, 4, last_acl(3))]

    joined, _ = merge_without_large_parts(heads, [body_of(segment_of(creation(zxid))) for zxid in (1, 3)])

    assert joined.cluster == CLUSTER
    assert (joined.start_ms, joined.end_ms, joined.last_acls) == (0, 4, [last_acl(1), last_acl(3)])


@pytest.mark.parametrize("zxids", [(3, 5), (1, 5), (1, 3)], ids=["first", "middle", "last"])
def test_file_that_lacks_a_segment_is_refused(zxids: tuple[int, int]) -> None:
    body = body_of(*(segment_of(creation(zxid)) for zxid in zxids))

    with pytest.raises(ValueError, match="are missing"):
        decode_body(head(0, 6), body)


@pytest.mark.parametrize("part", ["paths", "rows"])
def test_file_whose_segment_is_incomplete_is_refused(part: str) -> None:
    segment = segment_of(creation(1))
    setattr(segment, part, [])

    with pytest.raises(ValueError, match="are missing"):
        decode_body(head(0, 2), body_of(segment))


def test_file_that_overlaps_the_next_file_is_read_only_up_to_that_file() -> None:
    body = body_of(segment_of(creation(1), creation(2), creation(3)), segment_of(creation(5)))

    assert [segment.end for segment in decode_body(head(0, 6).until(Position(2)), body)] == [(2, 0)]


def test_filter_has_each_path_and_each_ancestor() -> None:
    long_path = "/long/" + "x" * 1000
    path_filter = build_filter(["/a/b/c", f"{long_path}/child"], SECRET)

    assert all(may_have(path_filter, root) for root in ("/", "/a", "/a/b", "/a/b/c", "/long", long_path))


def test_filter_of_too_many_paths_has_every_path() -> None:
    path_filter = build_filter([f"/{number}" for number in range(MAX_KEYS + 1)], SECRET)

    assert len(path_filter) < 100
    assert all(may_have(path_filter, f"/{number}") for number in range(100))


# The last ACLs


def test_change_is_protected_by_the_first_deletion_of_its_path_that_is_not_earlier() -> None:
    index = LastAcls()
    for entry in last_acl(10, acl=OWNER), last_acl(20, acl=CLOSED), last_acl(30, "/other", OPEN):
        index.add_newest(entry)

    assert [index.find("/closed", zxid) for zxid in (5, 10, 11, 21)] == [OWNER, OWNER, CLOSED, None]
    assert [index.find(f"/{name}", 0) for name in "abcdefgh"] == [None] * 8


def test_last_acls_of_older_files_are_forgotten_in_the_order_of_their_age() -> None:
    index = LastAcls()
    index.add_newest(last_acl(30, "/c"))
    index.add_oldest([last_acl(10, "/a"), last_acl(20, "/b")])

    index.forget_until(10)

    assert [index.find(path, 0) for path in ("/a", "/b", "/c")] == [None, OWNER, OWNER]
    assert index.memory == 2 * last_acl(0).memory


def test_long_last_acl_that_has_no_room_closes_the_past(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(last_acls, "MAX_LAST_ACL_BYTES", 4 * last_acl(0, acl=LONG_ACL).memory)
    index = LastAcls()

    for zxid, acl in enumerate([LONG_ACL, LONG_ACL, OWNER]):
        index.add_newest(last_acl(zxid, acl=acl))

    assert [index.find("/closed", zxid) for zxid in range(3)] == [LONG_ACL, DROPPED_ACL, OWNER]
