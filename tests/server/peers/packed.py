"""Hypothesis strategies for the messages of CRDT subtrees and of the chain. All values are arbitrary, within the
limits of the decoder."""

from hypothesis import strategies as st

from coord.core.raft.types import MAX_NUMBER
from coord.core.replica.messages import ChainReport, Deltas, RelayedAppend, ReplicaMessage
from coord.core.state.subtrees.crdt.delta import Addition, Additions, DeltaChanges, DeltaId, DeltaPart
from coord.core.state.subtrees.crdt.entries import Element, Entry, Highest, Sum, Text
from tests.core.raft.strategies import appends

NUMBERS = st.integers(0, 3) | st.integers(0, (1 << 62) - 1)
INTEGERS = st.integers(-1, 3) | st.integers(-(1 << 63), (1 << 64) - 1)
WRITES = st.integers(0, (1 << 32) - 1)
TEXTS = st.text(max_size=5)
LONG = 3000
"""Length of a path that no function could follow by calling itself for each character."""
PATHS = (
    st.sampled_from(["a" * LONG, "/m", "/m/a", "/m/a/b", "/c", "/c/a", "/", "", "a", "/m/", "//", "/zookeeper/config"])
    | TEXTS
)

ENTRIES: st.SearchStrategy[Entry] = st.one_of(
    st.builds(Sum, WRITES, INTEGERS, INTEGERS),
    st.builds(Highest, WRITES, INTEGERS),
    st.builds(
        Text,
        WRITES,
        TEXTS,
        st.dictionaries(INTEGERS, TEXTS, max_size=3),
        st.dictionaries(TEXTS, INTEGERS, max_size=3),
    ),
    st.builds(Element, WRITES),
)
IDS = st.builds(DeltaId, st.integers(0, 4), NUMBERS, NUMBERS)
ADDITIONS = st.builds(
    Additions, NUMBERS, st.dictionaries(NUMBERS, st.builds(Addition, PATHS, INTEGERS, NUMBERS, NUMBERS), max_size=3)
)
CHANGES = st.builds(
    DeltaChanges,
    IDS,
    st.dictionaries(PATHS, st.tuples(NUMBERS, ENTRIES), max_size=3),
    st.dictionaries(st.binary(max_size=20), ADDITIONS, max_size=2),
)
PARTS = st.builds(DeltaPart, NUMBERS, NUMBERS, CHANGES)
POSITIONS = st.lists(st.tuples(IDS, NUMBERS), max_size=3)
DELTAS = st.builds(Deltas, TEXTS, st.lists(PARTS, max_size=3), POSITIONS, TEXTS, POSITIONS)

REPORTS = st.builds(ChainReport, st.integers(0, MAX_NUMBER), st.integers(0, MAX_NUMBER))
RELAYED = st.builds(
    RelayedAppend,
    appends(),
    st.lists(st.integers(0, 4) | st.integers(0, (1 << 32) - 1), max_size=4).map(tuple),
)

PACKED: st.SearchStrategy[ReplicaMessage] = st.one_of(DELTAS, REPORTS, RELAYED)
