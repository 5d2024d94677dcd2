"""Bugs of CRDT subtrees, which each member writes alone and all members merge."""

from collections import Counter
from collections.abc import Generator

import msgspec
import pytest

from coord.core.features.crdt import backend, deltas
from coord.core.features.crdt.backend import CrdtBackend
from coord.core.features.crdt.deltas import DeltaStore
from coord.core.features.crdt.exchange import Exchange, _Peer
from coord.core.state.subtrees.crdt.delta import Delta, DeltaChanges, DeltaId, MergedAdditions
from coord.core.state.subtrees.crdt.entries import IsMerged, RegisterTexts, Sum, Text, Value
from coord.core.state.subtrees.merging import Merging
from coord.core.state.subtrees.policies import Policies
from tests.sim import scenarios
from tests.sim.bugs.registry import Stop, bug


@bug(scenarios.MINORITY_RESTARTS, "an addition counts once", is_slow=True)
def received_totals_are_added(patch: pytest.MonkeyPatch) -> None:
    """A member adds the totals of another member to the totals that it already has, as if they were changes."""
    add = DeltaStore.add

    def added(self: DeltaStore, changes: DeltaChanges) -> None:
        known = (
            self.unmerged[changes.id].delta.entries if changes.id in self.unmerged and changes.id != self.own else {}
        )
        entries = dict(changes.entries)
        for path, (version, entry) in changes.entries.items():
            old = known.get(path)
            if isinstance(old, Sum) and isinstance(entry, Sum):
                entries[path] = version, Sum(entry.writes, old.added + entry.added, old.subtracted + entry.subtracted)
        add(self, msgspec.structs.replace(changes, entries=entries))

    patch.setattr(DeltaStore, "add", added)


@bug(scenarios.MINORITY_ADDS, "an addition counts once", is_slow=True)
def addition_sent_again_counts_twice(patch: pytest.MonkeyPatch) -> None:
    """A member does not look for an addition among those that it has accepted."""
    patch.setattr(DeltaStore, "is_repeated", lambda self, addition: False)


@bug(scenarios.MERGES, "an addition is remembered while the client may send it again", is_slow=True)
def addition_sent_to_two_members_counts_twice(patch: pytest.MonkeyPatch) -> None:
    """Members look for repeated additions among their own, and not again when they merge."""

    def take_none(self: Merging, delta: Delta) -> Generator[None, None, Counter[str]]:
        yield from ()
        return Counter()

    patch.setattr(Merging, "_record_additions", take_none)


@bug(scenarios.MINORITY_ADDS, "an addition is remembered while the client may send it again", is_slow=True)
def answered_additions_are_forgotten_early(patch: pytest.MonkeyPatch) -> None:
    """The log remembers a client's additions only until the next delta with additions of that client."""

    def add(self: MergedAdditions, client: bytes, first: int, numbers: list[int]) -> None:
        self.table.pop(client, None)
        remember(self, client, first, numbers)

    remember = MergedAdditions.add
    patch.setattr(MergedAdditions, "add", add)


@bug(scenarios.MINORITY_RESTARTS, Stop("AssertionError", "a merged delta is not shown again"), is_slow=True)
def process_continues_the_name_of_its_predecessor(patch: pytest.MonkeyPatch) -> None:
    """A restarted member numbers its deltas from 1 again, under the same name. The disk may have been wiped."""
    patch.setattr(DeltaId, "first", lambda member, incarnation, random: DeltaId(member, 1, 1))


@bug(scenarios.TORN_ADDITIONS, "no answered addition is lost")
def addition_is_answered_before_the_disk_has_it(patch: pytest.MonkeyPatch) -> None:
    """A client's write to CRDT data is answered at once."""

    def at_once(self: CrdtBackend) -> None:
        while self._waiting:
            _, reply, encode, _ = self._waiting.popleft()
            reply.answer(encode)

    patch.setattr(CrdtBackend, "on_progress", at_once)


@bug(scenarios.LOST_PROPOSALS, "no answered addition is lost", is_slow=True)
def delta_is_deleted_when_it_is_proposed(patch: pytest.MonkeyPatch) -> None:
    """The member forgets its writes before the log contains them."""
    seal = DeltaStore.seal

    def forget(self: DeltaStore) -> Delta | None:
        delta = seal(self)
        if delta is not None:
            self._log.keep({deltas._KEY.pack(deltas._KIND, *delta.id): b""}, is_urgent=True)
        return delta

    patch.setattr(DeltaStore, "seal", forget)


@bug(scenarios.LATE_DELTAS, Stop("AssertionError", "a delta is merged once"), is_slow=True)
def last_delta_is_merged_again(patch: pytest.MonkeyPatch) -> None:
    """A member does not recognise the last delta of another process as merged, but only earlier ones."""

    def has(self: Merging, id_: DeltaId) -> bool:
        return id_.number < self.numbers.get(id_.writer, (0,))[0]

    patch.setattr(Merging, "has", has)


@bug(scenarios.LATE_DELTAS, "the leader reads each copy of a delta before it merges the delta", is_slow=True)
def old_version_of_a_delta_is_merged(patch: pytest.MonkeyPatch) -> None:
    """The leader proposes the delta of an ended process without asking who knows a newer version."""
    patch.setattr(_Peer, "is_read", lambda self, id_: True)


@bug(scenarios.MINORITY_RESTARTS, "every delta is merged", is_slow=True)
def deltas_of_ended_processes_stay_where_they_are(patch: pytest.MonkeyPatch) -> None:
    """Writes that a member has accepted before its restart are never merged."""
    patch.setattr(Exchange, "_take_orphan_merges", lambda self: [])


@bug(scenarios.MINORITY_RESTARTS, "no answered addition is lost", is_slow=True)
def restart_drops_deltas(patch: pytest.MonkeyPatch) -> None:
    """A member does not read from its disk what the log does not contain yet."""
    patch.setattr(deltas, "_stored_deltas", lambda values: ())


@bug(scenarios.TORN_ADDITIONS, "equal state at equal index")
def snapshot_lacks_the_numbers_of_deltas(patch: pytest.MonkeyPatch) -> None:
    """A member that has loaded a snapshot merges deltas that the snapshot contains."""
    restore = Merging.restore

    def forgetful(self: Merging, encoded: bytes) -> None:
        restore(self, encoded)
        self.numbers = {}

    patch.setattr(Merging, "restore", forgetful)


@bug(scenarios.MERGES, "a register keeps texts that no writer has seen")
def register_drops_texts_that_the_writer_has_not_seen(patch: pytest.MonkeyPatch) -> None:
    """A write replaces everything that its server knows, not only what its client has seen."""
    patch.setattr(backend, "_replaced_texts", lambda path, value, encoded: RegisterTexts.of(value).seen())


@bug(scenarios.MINORITY_REPLACES_TEXTS, "a register drops replaced texts", is_slow=True)
def replaced_text_returns(patch: pytest.MonkeyPatch) -> None:
    """A register forgets that a text was replaced, before the delta with that text is merged."""
    merge = Text.merge

    def forgetful(self: Text, value: Value, is_merged: IsMerged) -> Value:
        register = RegisterTexts.of(merge(self, value, is_merged))
        register.replaced.clear()
        return register.value()

    patch.setattr(Text, "merge", forgetful)


@bug(scenarios.CLEARED_POLICIES, "no answered addition is lost", is_slow=True)
def policy_ends_without_hand_over(patch: pytest.MonkeyPatch) -> None:
    """A closed policy can be deleted at once, although members still have unmerged writes."""
    patch.setattr(Merging, "handed_over", lambda self, members: 1 << 62)


@bug(scenarios.CLEARED_POLICIES, "no answered addition is lost", is_slow=True)
def closed_subtree_accepts_writes(patch: pytest.MonkeyPatch) -> None:
    """A member goes on accepting writes after its hand-over."""
    patch.setattr(Policies, "is_closed", lambda self, path: False)
