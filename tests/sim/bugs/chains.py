"""Bugs of chained subtrees (`coord.chain`), most of them at the transitions between two versions of the chain."""

from collections.abc import Collection
from math import inf

import pytest
from msgspec.structs import replace

from coord.chain.arrangement import Arrangement
from coord.chain.member import ChainMember, Phase
from coord.chain.messages import Chain, Down, Process, Renew, Report, Update
from coord.replica.chained.chained import Chained
from coord.replica.chained.data import ChainData
from tests.sim import scenarios
from tests.sim.bugs.registry import bug


@bug(scenarios.CHAIN_LOSES_LEADER, "linearizability", is_slow=True)
def chain_reads_need_no_lease(patch: pytest.MonkeyPatch) -> None:
    """A member that was removed from the chain, and does not know it, answers reads."""
    patch.setattr(ChainMember, "may_serve", lambda self, now: self.phase is Phase.SERVING)


@bug(scenarios.CHAIN_LOSES_MEMBER, "linearizability", is_slow=True)
def chain_goes_on_before_the_lease_has_ended(patch: pytest.MonkeyPatch) -> None:
    """The leader removes a member from the chain as soon as it misses two requests."""
    remains = Arrangement._remains
    patch.setattr(
        Arrangement, "_remains", lambda self, process, now: remains(self, process, now + self._duration * 3 / 4)
    )


@bug(scenarios.CHAIN_LOSES_LEADER, "linearizability", is_slow=True)
def new_leader_forgets_earlier_leases(patch: pytest.MonkeyPatch) -> None:
    """A new leader removes members from the chain that its predecessor has given a lease."""
    begin = Arrangement.__init__

    def at_once(self: Arrangement, duration: float, now: float) -> None:
        begin(self, duration, now)
        self._since = -inf

    patch.setattr(Arrangement, "__init__", at_once)


@bug(scenarios.CHAIN, "in-process requests")
def head_commits_before_the_tail(patch: pytest.MonkeyPatch) -> None:
    """The head applies and answers a write as soon as its own disk has it."""
    take_committed = ChainMember.take_committed

    def hasty(self: ChainMember) -> list[Update]:
        if self.is_head:
            self.committed = max(self.committed, self.durable)
        return take_committed(self)

    patch.setattr(ChainMember, "take_committed", hasty)


@bug(scenarios.CHAIN, "linearizability", is_slow=True)
def dirty_znode_is_read_without_the_tail(patch: pytest.MonkeyPatch) -> None:
    """A member answers a read from what it has applied, although it knows a newer write."""
    patch.setattr(Chained, "is_clean", lambda self, path: True)


@bug(scenarios.SLOW_CHAIN_RESTARTS, "linearizability", "a session never sees a znode older", is_slow=True)
def new_tail_answers_before_it_has_committed(patch: pytest.MonkeyPatch) -> None:
    """A new tail tells what is committed before it has committed what the previous tail had."""
    serve = ChainMember._serve

    def settled(self: ChainMember) -> None:
        serve(self)
        self._settled_at = 0

    patch.setattr(ChainMember, "_serve", settled)


@bug(scenarios.CHAIN, "in-process requests", is_slow=True)
def new_member_serves_before_it_has_all_data(patch: pytest.MonkeyPatch) -> None:
    """A member does not wait for what its predecessor has."""
    configure = ChainMember.configure

    def eager(self: ChainMember, chain: Chain) -> None:
        configure(self, chain)
        if self.phase is Phase.SYNCING:
            self._serve()

    patch.setattr(ChainMember, "configure", eager)


@bug(scenarios.CHAIN_LOSES_MEMBER, "every request is answered or its connection closed", is_slow=True)
def successor_does_not_get_old_updates_again(patch: pytest.MonkeyPatch) -> None:
    """After a change of the chain, a member sends its new successor only new updates."""
    answer = ChainMember._answer

    def only_new(self: ChainMember, successor: int, message: Report) -> None:
        answer(self, successor, message)
        self._outbox = [
            (to, replace(sent, updates=[]) if isinstance(sent, Down) else sent) for to, sent in self._outbox
        ]

    patch.setattr(ChainMember, "_answer", only_new)


@bug(scenarios.CHAIN_RESTARTS, "update propagation", "linearizability", is_slow=True)
def new_version_drops_uncommitted_updates(patch: pytest.MonkeyPatch) -> None:
    """A member keeps only committed updates when the chain changes. The tail that is lost had committed the others."""
    configure = ChainMember.configure

    def tidy(self: ChainMember, chain: Chain) -> None:
        self.updates.clear()
        self.received = self.durable = self.applied
        configure(self, chain)

    patch.setattr(ChainMember, "configure", tidy)


@bug(scenarios.CHAIN_LOSES_POWER, "linearizability", "a session never sees a znode older", is_slow=True)
def chain_begins_with_the_first_member(patch: pytest.MonkeyPatch) -> None:
    """If all processes of the chain have ended, the leader continues with any member, not with the newest data."""

    def first(self: Arrangement, version: int, voters: Collection[int], present: dict[int, Renew]) -> Process | None:
        return self._process(min(present)) if present else None

    patch.setattr(Arrangement, "_newest", first)


@bug(scenarios.CHAIN_RESTARTS, "every request is answered or its connection closed", is_slow=True)
def restarted_process_keeps_its_place(patch: pytest.MonkeyPatch) -> None:
    """The leader does not notice that a member of the chain has started again."""

    def same(self: Arrangement, process: Process, now: float) -> bool:
        return now - max(self._granted_at.get(process.member, -inf), self._since) < self._duration

    patch.setattr(Arrangement, "_remains", same)


@bug(scenarios.CHAIN_LOSES_MEMBER, "every request is answered or its connection closed", is_slow=True)
def write_sent_again_is_applied_twice(patch: pytest.MonkeyPatch) -> None:
    """The chain does not remember which writes of a member it has applied."""
    apply = ChainData.apply

    def forgetful(self: ChainData, update: Update, *rest: object) -> None:
        self.machine.origins.clear()
        apply(self, update, *rest)  # type: ignore[arg-type]

    patch.setattr(ChainData, "apply", forgetful)
