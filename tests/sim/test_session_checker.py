"""Tests of `SessionChecker` with short sequences of replies and events."""

import pytest

from coord.testing.sim.violation import Violation
from coord_protocol.records import EventType, Stat
from tests.sim.consistency.session_checker import SessionChecker, Values


def stat(mzxid: int, version: int = 0, pzxid: int = 1) -> Stat:
    return Stat(1, mzxid, 0, 0, version, 0, 0, 0, 0, 0, pzxid)


def test_zxid_must_not_decrease() -> None:
    checker = SessionChecker("c")
    checker.on_reply(5)
    checker.on_reply(5)
    checker.on_reply(0)  # authentication replies and early errors have no zxid

    with pytest.raises(Violation, match="got zxid 4 after 5"):
        checker.on_reply(4)


def test_session_must_see_its_own_writes() -> None:
    checker = SessionChecker("c")
    checker.on_write("/a", stat(7))

    with pytest.raises(Violation, match="never sees a znode older"):
        checker.on_read("/a", stat(6), watch=False)


def test_event_must_arrive_before_reply_that_shows_change() -> None:
    checker = SessionChecker("c")
    checker.on_read("/a", stat(5), watch=True)
    checker.on_read("/a", stat(5), watch=False)

    with pytest.raises(Violation, match="has not fired"):
        checker.on_read("/a", stat(8), watch=False)


def test_event_must_arrive_before_reply_that_shows_deletion() -> None:
    checker = SessionChecker("c")
    checker.on_read("/a", stat(5), watch=True)

    with pytest.raises(Violation, match="has not fired"):
        checker.on_read("/a", None, watch=False)


def test_one_shot_watch_must_fire_once() -> None:
    checker = SessionChecker("c")
    checker.on_read("/a", stat(5), watch=True)
    checker.on_event(EventType.DATA_CHANGED, "/a")
    checker.on_read("/a", stat(8), watch=False)

    with pytest.raises(Violation, match="unasked"):
        checker.on_event(EventType.DATA_CHANGED, "/a")


def test_exists_watch_fires_on_creation() -> None:
    checker = SessionChecker("c")
    checker.on_read("/a", None, watch=True)
    checker.on_event(EventType.CREATED, "/a")
    checker.on_read("/a", stat(9), watch=False)


def test_child_watch_covers_children_only() -> None:
    checker = SessionChecker("c")
    checker.on_children("/a", stat(1, pzxid=5), watch=True)
    checker.on_read("/a", stat(7, version=1), watch=False)

    with pytest.raises(Violation, match="pzxid 9"):
        checker.on_children("/a", stat(7, version=1, pzxid=9), watch=False)


def test_deletion_fires_data_and_child_watch_with_one_event() -> None:
    """As in ZooKeeper, a connection with both watches receives a single NodeDeleted event."""
    checker = SessionChecker("c")
    checker.on_read("/a", stat(1), watch=True)
    checker.on_children("/a", stat(1), watch=True)

    checker.on_event(EventType.DELETED, "/a")

    assert checker.data_watches == checker.child_watches == {}


@pytest.mark.parametrize("events", [1, 3], ids=["one too few", "one too many"])
def test_persistent_watch_must_fire_once_per_change(events: int) -> None:
    checker = SessionChecker("c")
    checker.on_persistent_watch("/a")
    checker.on_read("/a", stat(5, version=3), watch=False)
    for _ in range(events):
        checker.on_event(EventType.DATA_CHANGED, "/a")

    with pytest.raises(Violation, match="once per change"):
        checker.on_read("/a", stat(9, version=5), watch=False)


def test_persistent_watch_restarts_counting_after_reconnect() -> None:
    checker = SessionChecker("c")
    checker.on_persistent_watch("/a")
    checker.on_read("/a", stat(5, version=3), watch=False)

    checker.on_disconnect()

    checker.on_read("/a", stat(9, version=5), watch=False)
    checker.on_event(EventType.DATA_CHANGED, "/a")
    checker.on_read("/a", stat(10, version=6), watch=False)


def test_one_zxid_must_have_one_value() -> None:
    values = Values()
    values.on_read("c", "/a", stat(5), b"x")
    values.on_read("d", "/a", stat(6), b"y")

    with pytest.raises(Violation, match="one value per zxid"):
        values.on_read("d", "/a", stat(5), b"y")
