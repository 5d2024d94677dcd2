"""Compare the log with a list, for random writes, truncations, stops, kills and power failures."""

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule

from coord.core.raft.ready import Persist
from coord.core.raft.stored import Stored
from coord.core.raft.types import EntryBatch, HardState, Index, MemberId, Term
from coord.server.storage.store import Store
from coord.testing.sim.servers.disk import PowerLost
from tests.server.storage.building import ME
from tests.server.storage.simulated import SimulatedFiles, nothing, some

pytestmark = pytest.mark.ci

keys = st.sampled_from([b"1", b"1/a", b"1/b", b"2"])
sizes = st.one_of(st.integers(0, 40), st.sampled_from([411, 412, 413, 700, 5000]))


class LogModel(RuleBasedStateMachine):
    """`batches` and `hard_state` are the expected content of the log."""

    @initialize(segment_bytes=st.sampled_from([512, 1024, 4096]))
    def start(self, segment_bytes: int) -> None:
        self.segment_bytes = segment_bytes
        self.files = SimulatedFiles()
        self.batches: list[EntryBatch] = []
        self.hard_state = HardState(Term(0), None)
        self.values: dict[bytes, bytes] = {}
        self.open()

    def open(self) -> None:
        self.store = Store.open(self.files, ME, self.segment_bytes)
        assert self.store.stored == self.content()

    def content(self) -> Stored:
        return Stored(self.hard_state, self.batches, values=self.values)

    def persists(self, data: st.DataObject) -> tuple[list[Persist], Stored]:
        """Return random writes, and the content of the log after them."""
        batches, hard_state, values = list(self.batches), self.hard_state, dict(self.values)
        persists = []
        for token in range(data.draw(st.integers(1, 3))):
            new_state, first, added = None, None, []
            if data.draw(st.booleans()):
                vote = data.draw(st.sampled_from([None, 1, 3]))
                term = Term(hard_state.term + data.draw(st.integers(0, 2)))
                new_state = hard_state = HardState(term, None if vote is None else MemberId(vote))
            if data.draw(st.integers(0, 4)) == 0:
                first = Index(data.draw(st.integers(1, batches[-1].last + 2 if batches else 2)))
                batches = [batch for batch in batches if batch.first < first]
            for _ in range(data.draw(st.integers(0, 3))):
                next_index = Index(batches[-1].last + 1 if batches else 1)
                size = data.draw(sizes)
                batch = EntryBatch(
                    next_index, data.draw(st.integers(1, 9)), hard_state.term, bytes([size % 256]) * size
                )
                batches.append(batch)
                added.append(batch)
            changes = data.draw(st.dictionaries(keys, st.sampled_from([b"", b"a", b"b" * 600]), max_size=2))
            for key, value in changes.items():
                if value:
                    values[key] = value
                else:
                    values = {other: kept for other, kept in values.items() if not other.startswith(key)}
            persists.append(Persist(token, new_state, first, added, values=changes or None))
        return persists, Stored(hard_state, batches, values=values)

    def expect(self, stored: Stored) -> None:
        self.hard_state, self.batches, self.values = stored.hard_state, stored.batches, stored.values

    @rule(data=st.data())
    def write(self, data: st.DataObject) -> None:
        persists, content = self.persists(data)
        self.expect(content)
        self.store.write(persists)

    @rule()
    def stop(self) -> None:
        self.store.close()
        self.open()

    @rule()
    def kill(self) -> None:
        self.files = self.files.after_kill()
        self.open()

    @rule()
    def lose_power(self) -> None:
        self.files = self.files.after_crash(nothing)
        self.open()

    @rule(data=st.data(), operations=st.integers(0, 3), seed=st.integers(0, 1000))
    def lose_power_while_writing(self, data: st.DataObject, operations: int, seed: int) -> None:
        persists, content = self.persists(data)
        self.files.crash_at = self.files.operations + operations
        try:
            self.store.write(persists)
        except PowerLost:
            pass
        else:
            self.expect(content)
        self.files = self.files.after_crash(some(seed))
        store = Store.open(self.files, ME, self.segment_bytes)
        assert store.stored in [self.content(), content], "a batch is there as a whole or not at all"
        self.store = store
        self.expect(store.stored)


LogModel.TestCase.settings = settings(max_examples=25, stateful_step_count=20)
TestLogModel = LogModel.TestCase
