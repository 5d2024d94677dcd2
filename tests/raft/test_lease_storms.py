"""Leader leases under random faults, with clocks of different speeds: no read is stale, unless a safety rule is
removed.

`Cluster` compares each answer with the commit index at the time of the request. Tests with an intentional bug show that
this comparison, under these faults, detects it.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any, TypeAlias

import pytest

from coord.raft import Config, MemberId, Raft
from coord.raft.follower import Follower
from coord.raft.leader import Leader, Transfer
from coord.raft.lease import Promise
from tests.tiers import seeds

from .cluster import Cluster
from .network_profile import NetworkProfile
from .storm import Storm
from .test_storms import STORMS, USUAL

pytestmark = pytest.mark.ci

DRIFT = 0.4
LEASES = replace(
    USUAL,
    lease_reads=True,
    max_clock_drift=DRIFT,
    heartbeat_interval=0.03,
    election_timeout=0.2,
    pre_vote_interval=0.01,
)
"""The drift is so large that a slow, isolated leader considers itself the leader for longer than an election takes.
With a smaller one it would step down in time (check-quorum), and a bug in leases would have no effect."""

SEEDS_FOR_A_BUG = 3000
"""Number of seeds tried for each bug. The rarest bugs need one or two hundred."""


def draw_network(rng: Random) -> NetworkProfile:
    """Draw faults that still allow an election before a lease that is too long has expired."""
    return NetworkProfile(
        loss=rng.choice((0.0, 0.0, 0.05)),
        repeats=rng.choice((0.0, 0.3)),
        delay=rng.choice((0.001, 0.001, 0.02)),
        turn=rng.choice((0.0005, 0.002)),
        disk=rng.choice((0.001, 0.01)),
        crashes=rng.choice((0.0, 0.0, 0.5)),
        cuts=rng.choice((0.0, 0.0, 0.5)),
        coups=2.0,
        pauses=rng.choice((0.0, 0.0, 0.5)),
        false_alarms=rng.choice((0.0, 0.0, 1.0)),
        transfers=rng.choice((0.0, 0.0, 0.5)),
        snapshots=rng.choice((0.0, 20.0)),
        cuts_of_logs=rng.choice((0.0, 20.0)),
        proposals=rng.choice((2.0, 100.0)),
        reads=200.0,
    )


class LeaseStorm(Storm):
    """Faults that are dangerous for leases: a slow member becomes leader and is then isolated together with a few
    others, or suspended, or its followers restart and could lose their promises."""

    def _cut_off_leader(self) -> None:
        raft = self.cluster.leader
        others = [member for member in self.members if raft is not None and member != raft.member]
        if raft is None or not others:
            return
        number, rates, random = raft.member, self.cluster.rates, self.rng.random
        slowest = min(others, key=lambda member: rates[member])
        if rates[slowest] < rates[number] and random() < 0.7:
            self._hand_over(number, slowest)
            return
        start = self.now
        if random() < 0.3:
            # This follower may help to elect another leader at any time; if there are few proposals it has the whole
            # log.
            self._part([number], [self.rng.choice(others)], 1.0)
            start += 0.25
        if random() < 0.3:
            target = self.rng.choice(others)
            self.at(start, lambda: self._hand_over(number, target))
        friends = self.rng.sample(others, self.rng.randrange(max(1, len(others) // 2)))
        strangers = [member for member in others if member not in friends]
        self.at(start + random() * 0.005, lambda: self._part([number, *friends], strangers, 0.2 + random() * 0.5))
        if random() < 0.4:
            self.at(start + random() * 0.01, lambda: self._stop(number, 0.2 + random() * 0.15))
        if random() < 0.3:
            for stranger in strangers:
                self.at(start + random() * 0.05, partial(self._crash_for_a_moment, stranger))

    def _hand_over(self, number: MemberId, to: MemberId) -> None:
        raft = self.cluster.members[number].raft
        if raft is not None:
            self.post(number, lambda: raft.transfer_leadership(self.cluster.clock(number), to))

    def _part(self, some: list[MemberId], others: list[MemberId], seconds: float) -> None:
        links = {link for one in some for other in others for link in ((one, other), (other, one))}
        self._cut(links, seconds, is_noticed=True)

    def _stop(self, number: MemberId, seconds: float) -> None:
        self._paused_until[number] = self.now + seconds

    def _crash_for_a_moment(self, number: MemberId) -> None:
        if number in self.cluster.alive:
            self.crash(number)
            self.at(self.now + self.rng.random() * 0.02, lambda: self._restart_if_down(number))


def storm(seed: int, *, drift: float = DRIFT, config: Config = LEASES) -> Storm:
    """Run a cluster in which one clock, or all but one, is slower than the others by `drift`."""
    rng = Random(seed)
    size = rng.choice((2, 3, 3, 5))
    slow = rng.sample(range(1, size + 1), rng.choice((1, 1, 1, size - 1)))
    return LeaseStorm(seed, size, draw_network(rng), config, {MemberId(number): 1 - drift for number in slow})


def is_found(*, seconds: float = 4.0, **how: Any) -> bool:
    """Return whether any seed yields a stale read. Other failures are not allowed."""
    for seed in range(1, SEEDS_FOR_A_BUG + 1):
        try:
            storm(seed, **how).run(seconds)
        except AssertionError as violation:
            if "a stale read" not in str(violation):
                raise
            return True
    return False


@pytest.mark.parametrize("seed", seeds(range(1, STORMS + 1), default=4))
def test_reads_are_linearizable_within_clock_drift(seed: int) -> None:
    """After the faults end, the cluster has a leader and answers reads."""
    bad = storm(seed)
    bad.run(3.0)
    late = bad.network.delay
    bad.clear_up()
    bad.run(late + 8 * LEASES.election_timeout)
    answered, committed = len(bad.cluster.answers), bad.cluster.committed

    bad.run(3.0)

    assert len(bad.cluster.answers) > answered + 10
    assert bad.cluster.committed > committed


def test_reads_are_stale_beyond_clock_drift() -> None:
    assert is_found(drift=0.7)


def test_reads_are_stale_if_leader_ignores_clock_drift() -> None:
    """This leader does not subtract the clock drift from the promises."""
    assert is_found(config=replace(LEASES, max_clock_drift=0.0))


# Intentional bugs.

Bug: TypeAlias = Callable[[pytest.MonkeyPatch], None]


def promise_ends_with_the_connection(patch: pytest.MonkeyPatch) -> None:
    on_peer_lost = Follower.on_peer_lost

    def forget(self: Follower, raft: Raft, member: MemberId, now: float) -> None:
        if member == raft.leader:
            raft.promise.release()
        on_peer_lost(self, raft, member, now)

    patch.setattr(Follower, "on_peer_lost", forget)


def promise_ends_with_the_process(patch: pytest.MonkeyPatch) -> None:
    init = Promise.__init__

    def forget(self: Promise, config: Config, now: float) -> None:
        init(self, config, now)
        self.release()

    patch.setattr(Promise, "__init__", forget)


def promise_binds_others_only(patch: pytest.MonkeyPatch) -> None:
    """The member that gave the promise becomes a candidate itself."""
    patch.setattr(Follower, "on_time", lambda self, raft, now: raft.become_candidate(now, pre=True))


def promise_binds_nobody(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Raft, "in_leader_lease", lambda self, now: self.role.hears_leader(now, self))


def lease_counts_from_the_answer(patch: pytest.MonkeyPatch) -> None:
    on_append_reply = Leader.on_append_reply

    def count(self: Leader, raft: Raft, sender: MemberId, message: Any, now: float) -> None:
        on_append_reply(self, raft, sender, message, now)
        self.progress[sender].lease_until = now + message.lease_ms / 1000 * (1 - raft.config.max_clock_drift)

    patch.setattr(Leader, "on_append_reply", count)


def lease_of_any_one_peer_will_do(patch: pytest.MonkeyPatch) -> None:
    def holds(self: Leader, raft: Raft) -> bool:
        return not self._may_be_replaced and raft.now < max(peer.lease_until for peer in self.progress.values())

    patch.setattr(Leader, "_holds_lease", holds)


def lease_outlives_a_handover(patch: pytest.MonkeyPatch) -> None:
    continue_transfer = Leader._continue_transfer

    def hold_on(self: Leader, raft: Raft, transfer: Transfer) -> None:
        continue_transfer(self, raft, transfer)
        self._may_be_replaced = False

    patch.setattr(Leader, "_continue_transfer", hold_on)


def lease_before_anything_of_the_term_is_committed(patch: pytest.MonkeyPatch) -> None:
    finish_turn = Leader.finish_turn

    def answer(self: Leader, raft: Raft) -> None:
        if self._holds_lease(raft):
            self._answer(raft, self.reads.take_all(raft.commit_index))
        finish_turn(self, raft)

    patch.setattr(Leader, "finish_turn", answer)


def clock_is_read_before_the_inputs_come(patch: pytest.MonkeyPatch) -> None:
    """The time is that of the previous turn, and the process is suspended in between."""
    clock, turn = Cluster.clock, Storm._turn
    readings: dict[MemberId, float] = {}

    def read(self: Cluster, number: MemberId) -> float:
        return readings.get(number, clock(self, number))

    def take(self: Storm, member: MemberId, time: float) -> None:
        turn(self, member, time)
        readings[member] = clock(self.cluster, member)

    def init(self: Cluster, *arguments: Any, **more: Any) -> None:
        readings.clear()
        build(self, *arguments, **more)

    build = Cluster.__init__
    patch.setattr(Cluster, "__init__", init)
    patch.setattr(Cluster, "clock", read)
    patch.setattr(Storm, "_turn", take)


RARE_BUGS = (
    promise_ends_with_the_process,
    promise_binds_others_only,
    promise_binds_nobody,
    lease_counts_from_the_answer,
    lease_of_any_one_peer_will_do,
    lease_outlives_a_handover,
)


@pytest.mark.parametrize(
    "bug",
    [
        promise_ends_with_the_connection,
        lease_before_anything_of_the_term_is_committed,
        clock_is_read_before_the_inputs_come,
        *[pytest.param(bug, marks=[pytest.mark.slow, pytest.mark.timeout(900)]) for bug in RARE_BUGS],
    ],
)
def test_missing_safety_rule_causes_stale_read(bug: Bug, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each rule prevents stale reads that no other rule prevents."""
    bug(monkeypatch)

    assert is_found()
