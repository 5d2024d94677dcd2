"""Bugs of merged subtrees, which each member writes alone and all members merge."""

from functools import partial
from typing import Any

import msgspec
import pytest

from coord.crdt.contribution import Additions, ContributionId, Known
from coord.crdt.entries import Entry, IsMerged, Sum, Text, Texts
from coord.raft.log import Log
from coord.replica.merged.exchange import Exchange
from coord.replica.merged.pending import Pending
from coord.replica.merged.writes import MergedWrites
from coord.tree import merging
from coord.tree.machine import Machine
from coord.tree.merging import Merging
from coord.tree.watches import Watches
from tests.sim import scenarios
from tests.sim.bugs.registry import bug


@bug(scenarios.MINORITY_RESTARTS, "an addition counts once", is_slow=True)
def received_totals_are_added(patch: pytest.MonkeyPatch) -> None:
    """A member adds the totals of another one to those that it already has, as if they were changes."""
    receive = Pending.receive

    def added(self: Pending, id_: ContributionId, entries: dict[str, Entry], *rest: Any) -> None:
        known = self.held[id_].contribution.entries if id_ in self.held else {}
        for path, entry in entries.items():
            old = known.get(path)
            if isinstance(old, Sum) and isinstance(entry, Sum):
                entries[path] = Sum(entry.writes, old.added + entry.added, old.subtracted + entry.subtracted)
        receive(self, id_, entries, *rest)

    patch.setattr(Pending, "receive", added)


@bug(scenarios.MINORITY_ADDS, "an addition counts once", is_slow=True)
def addition_sent_again_counts_twice(patch: pytest.MonkeyPatch) -> None:
    """A member does not look for an addition among those that it has accepted."""
    patch.setattr(Pending, "_is_known", lambda self, addition: False)


@bug(scenarios.MERGES, "an addition is remembered while the client may send it again", is_slow=True)
def addition_sent_to_two_members_counts_twice(patch: pytest.MonkeyPatch) -> None:
    """Members look for repeated additions among their own, and not again when they merge."""
    patch.setattr(merging, "without_duplicates", lambda contribution, known: dict(contribution.entries))


@bug(scenarios.MINORITY_ADDS, "an addition is remembered while the client may send it again", is_slow=True)
def answered_additions_are_forgotten_early(patch: pytest.MonkeyPatch) -> None:
    """The log remembers a client's additions only until the next contribution with additions of that client."""

    def add(self: Known, client: bytes, additions: Additions) -> None:
        self.table.pop(client, None)
        remember(self, client, additions)

    remember = Known.add
    patch.setattr(Known, "add", add)


@bug(scenarios.MINORITY_RESTARTS, "every contribution is merged", is_slow=True)
def process_continues_the_name_of_its_predecessor(patch: pytest.MonkeyPatch) -> None:
    """A restarted member numbers its contributions from 1 again, under the same name. The disk may have been wiped."""
    begin = Pending.__init__

    def same(self: Pending, machine: Machine, watches: Watches, log: Log, me: ContributionId) -> None:
        begin(self, machine, watches, log, me._replace(incarnation=1))

    patch.setattr(Pending, "__init__", same)


@bug(scenarios.TORN_ADDITIONS, "no answered addition is lost")
def addition_is_answered_before_the_disk_has_it(patch: pytest.MonkeyPatch) -> None:
    """A client's write to merged data is answered at once."""

    def at_once(self: MergedWrites) -> None:
        while self._waiting:
            _, slot, reply = self._waiting.popleft()
            self._replies.settle(slot, partial(self._reply, reply))

    patch.setattr(MergedWrites, "release", at_once)


@bug(scenarios.LOST_PROPOSALS, "no answered addition is lost", is_slow=True)
def contribution_is_deleted_when_it_is_proposed(patch: pytest.MonkeyPatch) -> None:
    """The member forgets its writes before the log contains them."""
    take_command = Pending.take_command

    def forget(self: Pending) -> bytes | None:
        own, command = self.own, take_command(self)
        if command is not None:
            self._forget([own])
        return command

    patch.setattr(Pending, "take_command", forget)


@bug(scenarios.LATE_CONTRIBUTIONS, "every contribution is merged", is_slow=True)
def last_contribution_is_merged_again(patch: pytest.MonkeyPatch) -> None:
    """A member does not recognise the last contribution of another process as merged, but only earlier ones."""

    def has(self: Merging, id_: ContributionId) -> bool:
        last = self.numbers.get(id_.writer)
        return id_.incarnation <= self.forgotten if last is None else id_.number < last

    patch.setattr(Merging, "has", has)


@bug(scenarios.LATE_CONTRIBUTIONS, "all members agree on the version of a merged contribution", is_slow=True)
def old_version_of_a_contribution_is_merged(patch: pytest.MonkeyPatch) -> None:
    """The leader proposes the contribution of an ended process without asking who knows a newer version."""
    proposals = Exchange._proposals

    def hasty(self: Exchange) -> list[bytes]:
        for member in self._others():
            self._known[member] = {id_: held.version for id_, held in self._pending.held.items()}
        return proposals(self)

    patch.setattr(Exchange, "_proposals", hasty)


@bug(scenarios.MINORITY_RESTARTS, "every contribution is merged", is_slow=True)
def contributions_of_ended_processes_stay_where_they_are(patch: pytest.MonkeyPatch) -> None:
    """Writes that a member has accepted before its restart are never merged."""
    patch.setattr(Exchange, "_proposals", lambda self: [])


@bug(scenarios.MINORITY_RESTARTS, "no answered addition is lost", is_slow=True)
def restart_drops_contributions(patch: pytest.MonkeyPatch) -> None:
    """A member does not read from its disk what the log does not contain yet."""
    patch.setattr(Pending, "restore", lambda self, values: None)


@bug(scenarios.TORN_ADDITIONS, "equal state at equal index")
def snapshot_lacks_the_numbers_of_contributions(patch: pytest.MonkeyPatch) -> None:
    """A member that has loaded a snapshot merges contributions that the snapshot contains."""
    restore = Merging.restore

    def forgetful(self: Merging, encoded: bytes) -> None:
        restore(self, encoded)
        self.numbers = {}

    patch.setattr(Merging, "restore", forgetful)


@bug(scenarios.MERGES, "a register keeps texts that no writer has seen")
def register_drops_texts_that_the_writer_has_not_seen(patch: pytest.MonkeyPatch) -> None:
    """A write replaces everything that its server knows, not only what its client has seen."""
    patch.setattr(MergedWrites, "_seen", lambda self, path, encoded: None)


@bug(scenarios.MINORITY_REPLACES_TEXTS, "a register drops replaced texts", is_slow=True)
def replaced_text_returns(patch: pytest.MonkeyPatch) -> None:
    """A register forgets that a text was replaced, before the contribution with that text is merged."""
    merge = Text.merge

    def forgetful(self: Text, data: bytes | None, is_merged: IsMerged) -> bytes:
        register = Texts.of(merge(self, data, is_merged))
        register.replaced.clear()
        return msgspec.json.encode(register)

    patch.setattr(Text, "merge", forgetful)
