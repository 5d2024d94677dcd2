"""Hypothesis strategies for the messages between members."""

from hypothesis import strategies as st

from coord.core.raft.types import MAX_NUMBER, LogId
from coord.core.replica.messages import MAX_CHUNK_BYTES, FetchSnapshot, Forward, PeerMessage, SnapshotChunk
from tests.core.raft.strategies import MESSAGES
from tests.server.peers.packed import PACKED

NUMBERS = st.integers(1, MAX_NUMBER)
PLACES = st.builds(LogId, NUMBERS, NUMBERS)
FETCHES = st.builds(
    FetchSnapshot, PLACES, st.integers(0, MAX_NUMBER), st.integers(0, MAX_NUMBER), st.integers(1, MAX_CHUNK_BYTES)
)
CHUNKS = st.builds(
    lambda place, id_, offset, data, rest: SnapshotChunk(place, id_, offset + len(data) + rest, offset, data),
    PLACES,
    st.integers(0, MAX_NUMBER),
    st.integers(0, 1 << 50),
    st.binary(max_size=40),
    st.integers(0, 1 << 50),
)
FORWARDS = st.builds(Forward, st.binary(max_size=40))

TALK: st.SearchStrategy[list[PeerMessage]] = st.lists(
    MESSAGES | FORWARDS | FETCHES | CHUNKS | PACKED, min_size=1, max_size=5
)
