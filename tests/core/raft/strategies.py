"""Hypothesis strategies for Raft's messages."""

from typing import Any

import msgspec
from hypothesis import strategies as st

from coord.core.raft import EntryBatch, Message, Term
from coord.core.raft.messages import (
    Append,
    AppendRejected,
    AppendReply,
    NewerTerm,
    OfferSnapshot,
    PreVoteReply,
    ReadIndex,
    ReadIndexReply,
    RequestPreVote,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from coord.core.raft.types import MAX_NUMBER, Index, Round

NUMBERS = st.integers(0, 9) | st.integers(0, MAX_NUMBER)
TERMS = st.integers(1, 9) | st.integers(1, MAX_NUMBER)
LATER_TERMS = st.integers(2, 9) | st.integers(2, MAX_NUMBER)


@st.composite
def places(draw: st.DrawFn, max_term: int) -> tuple[int, int]:
    """Draw (index, term) of an entry, or of the position before the first entry."""
    if draw(st.booleans()):
        return 0, 0
    return draw(st.integers(1, MAX_NUMBER >> 8)), draw(st.integers(1, max_term))


@st.composite
def appends(draw: st.DrawFn) -> Append:
    term = draw(TERMS)
    prev_index, prev_term = draw(places(term))
    last, last_term = prev_index, prev_term or 1
    carried: list[EntryBatch] = []
    for data in draw(st.lists(st.binary(max_size=20), max_size=5)):
        last_term = draw(st.integers(last_term, term))
        count = draw(st.integers(1, max(1, len(data))))
        carried.append(EntryBatch(Index(last + 1), count, Term(last_term), data))
        last += count
    return Append(
        Term(term),
        Index(prev_index),
        Term(prev_term),
        Index(draw(NUMBERS)),
        Round(draw(NUMBERS)),
        tuple(carried),
    )


@st.composite
def with_place[Kind: msgspec.Struct](draw: st.DrawFn, kind: type[Kind], *more: st.SearchStrategy[Any]) -> Kind:
    """Draw a message (term, last_index, last_term, …) whose sender has only entries of earlier terms."""
    term = draw(LATER_TERMS)
    return kind(term, *draw(places(term - 1)), *[draw(one) for one in more])


@st.composite
def rejections(draw: st.DrawFn) -> AppendRejected:
    term = draw(TERMS)
    hint_index, hint_term = draw(places(term))
    prev_index = draw(st.integers(hint_index, MAX_NUMBER))
    return AppendRejected(Term(term), Round(draw(NUMBERS)), Index(prev_index), Index(hint_index), Term(hint_term))


@st.composite
def offers(draw: st.DrawFn) -> OfferSnapshot:
    term = draw(TERMS)
    index, snapshot_term = draw(places(term).filter(any))
    return OfferSnapshot(Term(term), Round(draw(NUMBERS)), Index(index), Term(snapshot_term))


MESSAGES: st.SearchStrategy[Message] = st.one_of(
    appends(),
    st.builds(AppendReply, TERMS, NUMBERS, NUMBERS),
    rejections(),
    with_place(RequestPreVote),
    st.builds(PreVoteReply, NUMBERS.filter(lambda number: number < MAX_NUMBER), st.booleans()),
    with_place(RequestVote, st.booleans()),
    st.builds(VoteReply, NUMBERS.filter(lambda number: number < MAX_NUMBER), st.booleans()),
    st.builds(TimeoutNow, TERMS),
    st.builds(ReadIndex, TERMS, NUMBERS),
    st.builds(ReadIndexReply, TERMS, NUMBERS, NUMBERS),
    st.builds(NewerTerm, TERMS),
    offers(),
)
