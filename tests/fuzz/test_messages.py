"""Messages between members with a correct checksum and in valid msgpack, but with wrong values or a wrong structure.

Random bytes seldom pass the parser of msgpack. So these tests change the arrays of valid messages, at every depth.
"""

from collections.abc import Iterator
from math import inf, nan
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import Raw, msgpack, structs

from coord.core.raft import Integrity, MalformedMessage, Message
from coord.core.raft.membership import decode_configuration
from coord.core.raft.messages import (
    Append,
    AppendRejected,
    OfferSnapshot,
    PreVoteReply,
    RecoveringReply,
    RequestPreVote,
    RequestVote,
    VoteReply,
)
from coord.core.raft.types import MAX_NUMBER
from coord.core.replica.messages import (
    MAX_CHUNK_BYTES,
    FetchSnapshot,
    PeerMessage,
    RelayedAppend,
    SnapshotChunk,
    StateDigested,
)
from coord.server.peers.codec import decode_frame
from tests.server.peers.frames import EXAMPLES, checked, example, transmitted
from tests.server.peers.strategies import TALK

NUMBERS = [-(1 << 63), -1, 0, 1, 1 << 16, 1 << 32, MAX_NUMBER, MAX_NUMBER + 1, (1 << 64) - 1]
OTHER_SCALARS = [None, True, False, 1.0, nan, inf, "", "\n\x1b", b"", bytes(17), msgpack.Ext(1, b"")]
INVALID_UTF8 = Raw(b"\xa1\xff")
DEEPLY_NESTED = Raw(b"\x91" * 20_000 + b"\x00")
FALSE_LENGTHS = [Raw(head + b"\xff\xff\xff\xff") for head in (b"\xc6", b"\xc9", b"\xdb", b"\xdd", b"\xdf")]
"""Heads of bytes, an extension, a string, an array and a map, each with a length of 2³² - 1."""


def mutations(value: Any) -> Iterator[Any]:
    """Yield copies of a value of msgpack, each with one part replaced, removed or added."""
    yield from (*NUMBERS, *OTHER_SCALARS, INVALID_UTF8, DEEPLY_NESTED, *FALSE_LENGTHS, [], [value], {}, {"\n": 1})
    match value:
        case int() if abs(value) <= MAX_NUMBER:
            yield from (value - 1, value + 1)
        case bytes() | str():
            yield from (value[:-1], value * 2)
        case list():
            yield [*value, DEEPLY_NESTED]
            yield from map(example, EXAMPLES)
            for place, item in enumerate(value):
                before, after = value[:place], value[place + 1 :]
                yield from ([*before, *after], [*before, item, item, *after])
                yield from ([*before, other, *after] for other in mutations(item))
        case dict():
            for key, item in value.items():
                yield from ({other: item} for other in (*NUMBERS, None, nan, "", b"", ()))
                yield from (value | {key: other} for other in mutations(item))


def is_position(index: int, term: int, max_term: int) -> bool:
    return (index, term) == (0, 0) or (index > 0 and 0 < term <= max_term)


def assert_usable(message: PeerMessage) -> None:
    """Assert what the receivers of a message rely on, without using the decoder's checks."""
    assert all(0 <= field <= MAX_NUMBER for field in structs.astuple(message) if isinstance(field, int))
    if isinstance(message, Message) and not isinstance(message, PreVoteReply | VoteReply | RecoveringReply):
        assert message.term > 0
    match message:
        case Append():
            assert_continues_a_log(message)
        case AppendRejected(term, _, prev_index, hint_index, hint_term):
            assert is_position(hint_index, hint_term, term)
            assert hint_index <= prev_index
        case RequestPreVote() | RequestVote():
            assert is_position(message.last_index, message.last_term, message.term - 1)
        case OfferSnapshot(term, _, index, snapshot_term):
            assert index > 0
            assert 0 < snapshot_term <= term
        case RecoveringReply(integrity, incarnation, reply):
            assert integrity in (Integrity.UNSURE, Integrity.LOST)
            assert incarnation > 0
            assert_usable(reply)
        case RelayedAppend(append, route):
            assert all(0 <= member < 1 << 32 for member in route)
            assert_usable(append)
        case FetchSnapshot(log_id, _, _, length):
            assert min(log_id.index, log_id.term) > 0
            assert 0 < length <= MAX_CHUNK_BYTES
        case SnapshotChunk(log_id, _, size, offset, data):
            assert min(log_id.index, log_id.term) > 0
            assert offset + len(data) <= size
        case StateDigested(_, digest):
            assert len(digest) == 16


def assert_continues_a_log(append: Append) -> None:
    assert is_position(append.prev_index, append.prev_term, append.term)
    terms = [max(append.prev_term, 1), *[batch.term for batch in append.batches], append.term]
    assert terms == sorted(terms)
    ends = [append.prev_index, *[batch.last for batch in append.batches]]
    assert [batch.first - 1 for batch in append.batches] == ends[:-1]
    assert append.durable_index <= ends[-1] <= MAX_NUMBER
    for batch in append.batches:
        assert 1 <= batch.count <= max(len(batch.data), 1)
        if batch.is_configuration:
            assert batch.count == 1
            assert decode_configuration(batch.data).voters


def refusal_of(array: Any) -> str | None:
    """Return why the decoder refuses a message. If it accepts the message, check the result, and return None."""
    try:
        (message,) = decode_frame(checked(msgpack.encode([array])))
    except MalformedMessage as error:
        return str(error)
    assert_usable(message)
    assert transmitted(message) == message, "a member can pass the message on"
    return None


@pytest.mark.parametrize("name", EXAMPLES)
def test_each_mutation_of_an_example_is_refused_or_usable(name: str) -> None:
    refusals = set(map(refusal_of, mutations(example(name))))

    assert None in refusals, "some mutations pass all checks"
    assert all(refusal.isprintable() for refusal in refusals if refusal), "a refusal goes into a log"


@pytest.mark.ci
@given(TALK, st.integers(0, 1 << 32))
def test_repeated_mutations_of_any_message_are_refused_or_usable(messages: list[PeerMessage], seed: int) -> None:
    """Each round continues with a mutation that the decoder has accepted."""
    rng, array = Random(seed), msgpack.decode(msgpack.encode(messages[0]))
    for _ in range(3):
        tried = rng.choices(list(mutations(array)), k=100)
        array = rng.choice([mutated for mutated in tried if refusal_of(mutated) is None] or [array])
