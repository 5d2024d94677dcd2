"""Tests that confirmed data must be found on the disk: in the log, or in a snapshot that covers it."""

from random import Random

import pytest

from coord.core.raft import Persist
from coord.core.raft.stored import Stored
from coord.core.raft.types import BEGINNING, EntryBatch, HardState, Index, LogId, MemberId, Term
from coord.testing.sim.timing.clock import Timeline
from coord.testing.sim.trace import Trace
from coord.testing.sim.violation import Violation
from tests.sim.checks.durability import Durable, check_safe
from tests.sim.checks.exclusivity import LeaseBook
from tests.sim.checks.invariants import Invariants
from tests.sim.cluster import Backup, CheckedCluster
from tests.sim.generator.swarm import Profile

STATE = HardState(Term(1), None)
RUNS = [EntryBatch(Index(first), 2, Term(1), b"x") for first in (1, 3, 5, 7)]


def place(index: int) -> LogId:
    return LogId(Index(index), Term(1))


def disk_with(runs: list[EntryBatch], *snapshots: int) -> Durable:
    durable = Durable(MemberId(1))
    durable.confirm(Persist(1, STATE, None, runs))
    for index in snapshots:
        durable.confirm_snapshot(place(index), BEGINNING)
    return durable


def test_recovery_must_find_batches_in_log_or_snapshot() -> None:
    durable = disk_with(RUNS, 4)

    durable.check_recovery(Stored(STATE, RUNS, BEGINNING, place(4)))
    durable.check_recovery(Stored(STATE, RUNS[2:], place(4), place(4)))
    durable.check_recovery(Stored(STATE, RUNS[3:], place(6), place(6)))
    with pytest.raises(Violation, match="recovery loses nothing durable"):
        durable.check_recovery(Stored(STATE, RUNS[3:], place(4), place(4)))
    with pytest.raises(Violation, match="recovery loses nothing durable"):
        durable.check_recovery(Stored(STATE, RUNS[2:3], place(4), place(4)))


def test_recovery_must_not_find_older_snapshot() -> None:
    with pytest.raises(Violation, match="a snapshot is replaced only by a newer one"):
        disk_with(RUNS, 4, 6).check_recovery(Stored(STATE, RUNS, BEGINNING, place(4)))


def test_damaged_snapshot_is_ignored_only_with_an_older_one() -> None:
    durable = disk_with(RUNS, 4, 6)

    assert durable.drop_snapshot(Index(6))
    durable.check_recovery(Stored(STATE, RUNS[2:], place(4), place(4)))
    assert not durable.drop_snapshot(Index(4)), "there is no other any more"


def test_snapshot_before_log_restart_cannot_replace_newer_one() -> None:
    durable = disk_with(RUNS, 4, 8)
    durable.begin(Persist(2, None, None, [], restart_at=place(8)))

    assert not durable.drop_snapshot(Index(8))


def test_recovery_may_find_old_log_until_restart_is_confirmed() -> None:
    durable = disk_with(RUNS[:2], 8)
    restart = Persist(2, None, None, [], restart_at=place(8))
    before, after = Stored(STATE, RUNS[:2], BEGINNING, place(8)), Stored(STATE, [], place(8), place(8))

    durable.begin(restart)
    durable.check_recovery(before)
    durable.check_recovery(after)
    durable.confirm(restart)

    assert durable.batches == []
    assert durable.start == place(8)
    durable.check_recovery(after)


def test_log_restart_requires_durable_snapshot() -> None:
    with pytest.raises(Violation, match="only at a durable snapshot"):
        disk_with(RUNS, 4).begin(Persist(2, None, None, [], restart_at=place(8)))


def test_only_compacted_entries_may_reappear() -> None:
    found = Stored(STATE, RUNS[2:], place(4), place(4))

    check_safe(MemberId(1), found, Stored(STATE, RUNS, BEGINNING, place(4)))
    with pytest.raises(Violation, match="recovered data is durable"):
        check_safe(MemberId(1), found, Stored(STATE, RUNS[2:3], place(4), place(4)))
    with pytest.raises(Violation, match="recovered data is durable"):
        check_safe(MemberId(1), found, Stored(STATE, RUNS, BEGINNING, BEGINNING))


def test_damage_of_a_replaced_disk_does_not_excuse_a_loss_on_the_new_disk() -> None:
    timeline = Timeline()
    invariants = Invariants(LeaseBook(is_promised=False), timeline, fastest=1.0)
    cluster = CheckedCluster(Profile(seed=0, members=3), timeline, Random(0), Trace(), invariants)
    server = cluster.servers[MemberId(1)]
    without_confirmed_entries = Backup(server.image.durable_copy(), disk_with(RUNS))
    invariants.on_damage(server)

    cluster.change_disk(server, server.initial_members, is_lost=True, backup=without_confirmed_entries)

    with pytest.raises(Violation, match="recovery loses nothing durable"):
        server.start()
