"""Frames between members are decoded to the same messages, and invalid bytes are refused."""

import tracemalloc
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import Raw, msgpack

from coord.core.raft import MalformedMessage
from coord.core.raft.messages import NewerTerm
from coord.core.raft.types import MAX_BATCHES, MAX_NUMBER, Term
from coord.core.replica.messages import MAX_CHUNK_BYTES, MAX_DELTAS, PeerMessage
from coord.core.state.cluster.members import MAX_MEMBERS
from coord.server.peers.codec import MAX_MESSAGES, decode_frame, encode_frame
from coord_protocol.frames import FrameSplitter
from tests.fuzz.damage import NOISE, damaged
from tests.server.peers.frames import checked, example
from tests.server.peers.strategies import TALK

LENGTH_BYTES = 4


@pytest.mark.ci
@given(TALK)
def test_every_frame_survives_encoding(messages: list[PeerMessage]) -> None:
    """The decoded messages have the same order and types."""
    (frame,) = FrameSplitter().feed(encode_frame(messages))

    arrived = decode_frame(frame)

    assert arrived == messages
    assert [type(message) for message in arrived] == [type(message) for message in messages]


@pytest.mark.ci
@given(TALK, st.data())
def test_changed_byte_is_noticed(messages: list[PeerMessage], data: st.DataObject) -> None:
    frame = bytearray(encode_frame(messages)[LENGTH_BYTES:])
    frame[data.draw(st.integers(0, len(frame) - 1))] ^= data.draw(st.integers(1, 255))

    with pytest.raises(MalformedMessage, match="the checksum of"):
        decode_frame(bytes(frame))


@pytest.mark.ci
@given(NOISE | damaged(TALK.map(msgpack.encode)))
def test_wrong_frame_is_refused_or_valid(content: bytes) -> None:
    """The sender made a mistake before it computed the checksum. No other exception is raised."""
    try:
        decoded = decode_frame(checked(content))
    except MalformedMessage:
        return
    assert decode_frame(encode_frame(decoded)[LENGTH_BYTES:]) == decoded


@pytest.mark.parametrize("content", [b"", msgpack.encode([]), msgpack.encode([example("NoDiskSpace")]) + b"\0"])
def test_frame_without_messages_or_with_more_bytes_is_refused(content: bytes) -> None:
    with pytest.raises(MalformedMessage):
        decode_frame(checked(content))


def no_ops(count: int) -> list[Any]:
    """Return entry batches that fit into the example of an Append."""
    return [[8 + number, 1, 3, b"", False] for number in range(count)]


@pytest.mark.parametrize(
    "message",
    [
        [],
        [63],
        [*example("TimeoutNow"), 0],
        example("AppendReply")[:-1],
        example("VoteReply", granted=2),
        example("VoteReply", term=MAX_NUMBER),
        example("SetIntegrity", integrity=3),
        example("OfferSnapshot", index=0, snapshot_term=0),
        example("Append", prev_index=MAX_NUMBER - 1, batches=[[MAX_NUMBER, 2, 3, b"ab", False]]),
        example("Append", prev_index=0, prev_term=0, batches=[[1, 1, 0, b"", False]], durable_index=0),
        example("RecoveringReply", reply=example("RecoveringReply")),
        example("RecoveringReply", reply=example("TimeoutNow")),
        example("RecoveringReply", reply=example("AppendReply", term=0)),
        example("RelayedAppend", append=example("AppendReply")),
    ],
)
def test_impossible_message_is_refused(message: list[Any]) -> None:
    """The fuzzer of messages covers the cases in which a single number is wrong."""
    with pytest.raises(MalformedMessage):
        decode_frame(checked(msgpack.encode([example("NoDiskSpace"), message])))


@pytest.mark.parametrize(
    ("limit", "build"),
    [
        (MAX_BATCHES, lambda count: [example("Append", batches=no_ops(count))]),
        (MAX_CHUNK_BYTES, lambda length: [example("FetchSnapshot", length=length)]),
        (MAX_CHUNK_BYTES, lambda length: [example("SnapshotChunk", size=MAX_NUMBER, data=bytes(length))]),
        (MAX_MEMBERS, lambda count: [example("RelayedAppend", route=[1] * count)]),
    ],
)
def test_message_may_reach_its_limit_but_not_exceed_it(limit: int, build: Callable[[int], list[Any]]) -> None:
    assert decode_frame(checked(msgpack.encode(build(limit))))
    with pytest.raises(MalformedMessage):
        decode_frame(checked(msgpack.encode(build(limit + 1))))


@pytest.mark.parametrize(
    "build",
    [
        lambda: [example("NoDiskSpace")] * (MAX_MESSAGES + 1),
        lambda: [example("Append", batches=no_ops(MAX_BATCHES + 1))],
        lambda: Raw(b"\xdd" + MAX_MESSAGES.to_bytes(4)),
        lambda: [example("Deltas", positions=Raw(b"\xdd" + MAX_DELTAS.to_bytes(4)))],
        lambda: [example("Deltas", parts=[[0, 1, [[1, 1, 1], Raw(b"\xdf\xff\xff\xff\xff"), {}]]])],
        lambda: [example("Forward", block=Raw(b"\xc6\x01\x00\x00\x00"))],
    ],
    ids=["many messages", "many batches", "missing messages", "missing items", "missing keys", "missing bytes"],
)
def test_length_is_checked_before_memory_is_allocated(build: Callable[[], object]) -> None:
    """A length exceeds its limit, or announces data that the frame does not contain."""
    frame = checked(msgpack.encode(build()))

    tracemalloc.start()
    try:
        with pytest.raises(MalformedMessage):
            decode_frame(frame)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak < 100_000


def test_message_to_several_members_is_encoded_once() -> None:
    """Two followers with the same progress get the same message object, and so the same bytes."""
    message = NewerTerm(Term(3))

    first, second = encode_frame([message]), encode_frame([message])

    assert first is second


def test_cached_frame_is_used_only_for_same_message() -> None:
    """The cache compares the identity of the message, and is used only for frames with one message."""
    three, four = NewerTerm(Term(3)), NewerTerm(Term(4))

    frames = [encode_frame(talk) for talk in ([three], [four], [three, four], [four], [three])]

    assert [decode_frame(frame[LENGTH_BYTES:]) for frame in frames] == [
        [three],
        [four],
        [three, four],
        [four],
        [three],
    ]
