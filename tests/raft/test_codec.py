"""Encoding and decoding of messages, and rejection of malformed ones."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.raft import EntryBatch, MalformedMessage, Message, Term, decode_message, encode_message
from coord.raft.messages import (
    Append,
    AppendRejected,
    OfferSnapshot,
    RequestPreVote,
    RequestVote,
    TimeoutNow,
)
from coord.raft.types import MAX_BATCHES, MAX_NUMBER, Index, Round
from tests.raft.strategies import MESSAGES

from .texts import append


@given(MESSAGES)
def test_codec_round_trips_every_message(message: Message) -> None:
    """A decoded message equals the encoded one, and has the same type."""
    assert decode_message(encode_message(message)) == message
    assert type(decode_message(encode_message(message))) is type(message)


@given(st.binary(max_size=80))
def test_decoder_rejects_random_bytes(noise: bytes) -> None:
    """Only MalformedMessage is raised. If the bytes are accepted, they are exactly the encoding of the result."""
    try:
        message = decode_message(noise)
    except MalformedMessage:
        return
    assert encode_message(message) == noise


@given(MESSAGES, st.data())
def test_decoder_rejects_damaged_messages(message: Message, data: st.DataObject) -> None:
    """Messages with a changed byte, a missing end or additional bytes raise MalformedMessage, or are the exact encoding
    of another message."""
    body = bytearray(encode_message(message))
    damage = data.draw(st.sampled_from(("flip", "cut", "extend")))
    position = data.draw(st.integers(0, len(body) - 1))
    if damage == "flip":
        body[position] ^= data.draw(st.integers(1, 255))
    elif damage == "cut":
        del body[position:]
    else:
        body += data.draw(st.binary(min_size=1, max_size=30))

    try:
        decoded = decode_message(bytes(body))
    except MalformedMessage:
        return
    assert encode_message(decoded) == body


def test_decoder_checks_length_before_allocation() -> None:
    """A length of 4 GiB must not cause an allocation."""
    body = bytearray(encode_message(append("1/1", "1/2")))
    body[-7:-3] = b"\xff\xff\xff\xff"

    with pytest.raises(MalformedMessage, match="4294967295 bytes"):
        decode_message(bytes(body))


def test_decoder_limits_number_of_entry_batches() -> None:
    """The count is checked before any entry batch is decoded."""
    head = encode_message(append("1/1"))

    with pytest.raises(MalformedMessage, match="entry batches in one Append"):
        decode_message(head[:-4] + (MAX_BATCHES + 1).to_bytes(4, "big"))


@pytest.mark.parametrize(
    "message",
    [
        TimeoutNow(Term(0)),
        TimeoutNow(Term(MAX_NUMBER + 1)),
        RequestVote(Term(3), Index(5), Term(3), transfer=False),  # a candidate's log has only entries of earlier terms
        RequestVote(Term(3), Index(0), Term(1), transfer=False),
        RequestPreVote(Term(3), Index(5), Term(0)),
        AppendRejected(Term(3), Round(1), Index(4), Index(5), Term(1)),
        append("1/1", "3/2", term=2),
        append("2/1", "1/2", term=2),
        append("3/1", term=2),
        OfferSnapshot(Term(2), Round(1), Index(5), Term(3)),
        OfferSnapshot(Term(2), Round(1), Index(5), Term(0)),
        OfferSnapshot(Term(2), Round(1), Index(0), Term(0)),
        OfferSnapshot(Term(2), Round(MAX_NUMBER + 1), Index(5), Term(2)),
    ],
)
def test_decoder_rejects_impossible_fields(message: Message) -> None:
    """`Raft` assumes these properties, so the codec checks them."""
    with pytest.raises(MalformedMessage):
        decode_message(encode_message(message))


def test_decoder_rejects_last_index_out_of_range() -> None:
    """The last index of an Append must be in range as well, not only the first."""
    at_the_end = Append(
        Term(1),
        Index(MAX_NUMBER),
        Term(1),
        Index(0),
        Round(1),
        (EntryBatch(Index(0), 1, Term(1), b""),),
    )

    with pytest.raises(MalformedMessage, match="out of range"):
        decode_message(encode_message(at_the_end))
