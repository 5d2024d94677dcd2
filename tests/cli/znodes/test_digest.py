"""The routine that `coord history --recursive` counts while workers come and go. No server is needed."""

import pytest

from coord.admin import Actor, DeletionReason, HoldingKind, PastChange, PastZnode, Tenure
from coord.admin.history.results import EPOCH
from coord.cli.znodes.digest import Digest
from coord_client import EventType, Stat

ADA = Actor(1, "session", "ada", "")


def workers(number: int) -> list[Actor]:
    return [Actor(100 + each, "session", f"w{each}", "") for each in range(number)]


def change(author: Actor, path: str, old: str | None, new: str | None, owner: Actor | None = None) -> PastChange:
    before, after = (None if each is None else PastZnode(each.encode(), Stat(*[0] * 11), None) for each in (old, new))
    type_ = EventType.CREATED if old is None else EventType.DELETED if new is None else EventType.DATA_CHANGED
    return PastChange(1, EPOCH, type_, path, before, after, author, owner, None)


def tenure(owner: Actor, path: str, reason: DeletionReason = DeletionReason.SESSION_CLOSED) -> Tenure:
    return Tenure(path, HoldingKind.ZNODE, owner.name, owner.id, path, owner, EPOCH, EPOCH, reason, None)


def listed(digest: Digest, changes: list[PastChange]) -> list[PastChange]:
    for each in reversed(changes):
        digest.add_change(each)
    return digest.take_changes()


BAD = change(ADA, "/shop/timeout", "30", "3")


@pytest.mark.parametrize(("number", "writes"), [(30, 1), (30, 8), (1500, 1)])
def test_short_lived_workers_neither_bury_nor_displace_a_changed_value(number: int, writes: int) -> None:
    visits = [change(each, "/shop/visits", "1", "2") for each in workers(number) for _ in range(writes)]
    digest = Digest("/", 2, recursive=True)

    assert listed(digest, [BAD, *visits]) == [BAD, visits[-1]]
    assert digest.take_summaries() == [("/shop/visits", "znode", {"changes": number * writes})]
    assert not digest.is_truncated


def test_operators_change_of_a_busy_znode_is_listed_during_a_deployment() -> None:
    visits = [change(each, "/shop/visits", "1", "2") for each in workers(30)]
    reset, digest = change(ADA, "/shop/visits", "2", "0"), Digest("/", 1000, recursive=True)
    digest.take_holders([tenure(each, "/shop/leader") for each in workers(30)])

    assert listed(digest, [*visits[:15], reset, *visits[15:]]) == [reset, visits[-1]]


def test_workers_that_write_the_same_value_do_not_hide_a_new_value() -> None:
    starts = [change(each, "/shop/timeout", "30", "30") for each in workers(30)]

    assert listed(Digest("/", 1000, recursive=True), [BAD, *starts]) == [BAD, starts[-1]]


@pytest.mark.parametrize("is_ephemeral", [False, True])
def test_znodes_of_many_workers_are_counted_unless_their_directory_is_asked_for(is_ephemeral: bool) -> None:
    changes = [
        change(each, f"/shop/workers/{each.name}", old, new, each if is_ephemeral else None)
        for each in workers(30)
        for old, new in ((None, "starting"), ("starting", "ready"), ("ready", None))
    ]
    foreign, digest = change(ADA, "/shop/workers/w3", "ready", "drain"), Digest("/", 1000, recursive=True)

    assert listed(digest, [BAD, *changes, foreign]) == [BAD, foreign]
    assert digest.take_summaries() == [("/shop/workers", "znode", {"changes below": 91})]
    assert listed(Digest("/shop/workers", 1000, recursive=True), changes) == changes


def test_many_workers_do_not_bury_a_lost_holder() -> None:
    lost = tenure(ADA, "/shop/workers/ada", DeletionReason.EXPIRED)
    ended = [tenure(each, f"/shop/workers/{each.name}") for each in workers(30)]

    assert Digest("/", 1000, recursive=True).take_holders([lost, *ended]) == [lost, ended[-1]]


def test_many_values_that_one_operator_creates_are_listed() -> None:
    changes = [change(ADA, f"/shop/config/{number}", None, "on") for number in range(30)]

    assert listed(Digest("/", 1000, recursive=True), changes) == changes
