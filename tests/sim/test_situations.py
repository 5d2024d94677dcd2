"""Tests of rare situations in the simulator. Each one sets up its situation, or searches for a run that reaches it."""

import pytest
import trio

from coord.sim.faults import SlowDisk, Upgrade
from coord.sim.programs.program import Program
from coord.sim.run import PROGRAMS
from coord.sim.server import Machinery
from tests.sim.scenarios import FAST_ELECTIONS, Scenario, kill, scenario, times

ALL_SUBTREES = "texts tally stale_reads register"


@pytest.mark.parametrize(
    ("mixed", "situation"),
    [
        (scenario(ALL_SUBTREES, 2.0, is_lost=True), "cluster made of what was left"),
        (scenario(ALL_SUBTREES, 2.0, Upgrade(1.0, 1, 0.1), early=(1,)), "policy refused"),
        (scenario(ALL_SUBTREES, 4.0, kill(1.0, 2, 9.0), kill(1.0, 3, 9.0), **FAST_ELECTIONS), "read without a quorum"),
    ],
)
def test_all_kinds_of_subtrees_break_no_rule(mixed: Scenario, situation: str) -> None:
    mixed.but(is_chained=True, think=0.2).reach(situation)


def test_disk_continues_with_queued_writes_after_slow_phase() -> None:
    """The simulated disk once stopped, and its member with it, if the start of a snapshot was queued."""
    faults = [SlowDisk(at, 1, 0.1, 0.2) for at in times(0.5, 0.4, 8)]
    inline = Machinery(disk_is_inline=True)

    scenario("pair pair", 4.0, *faults, members=1, machinery=inline, snapshot_log_bytes=300).reach("SnapshotTaken")


def test_clients_get_time_to_clean_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """A run once switched off clients that had finished, and were about to delete the znodes of a double barrier."""
    deleted: list[str] = []

    async def clean_up(program: Program) -> None:
        await trio.sleep(2.0)
        assert not program.host.is_off, "the client is switched off too early"
        for path in ("/barriers/ready", "/barriers"):
            await program.client.delete(path)
            deleted.append(path)

    async def finish_early(program: Program) -> None:
        for path in ("/barriers", "/barriers/ready"):
            await program.client.create(path)
        program.host.scheduler.start_soon(clean_up, program)

    monkeypatch.setitem(PROGRAMS, "finish_early", finish_early)

    assert scenario("finish_early", 1.0, members=1).run(0).failure is None
    assert len(deleted) == 2
