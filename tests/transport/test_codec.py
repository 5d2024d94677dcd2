"""Frames between members are decoded to the same messages, and invalid bytes are refused."""

from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.raft import MalformedMessage
from coord.raft.messages import NewerTerm
from coord.raft.types import Index, LogId, Term
from coord.replica.messages import Deltas, FetchSnapshot, PeerMessage, SnapshotChunk
from coord.transport.codec import DELTAS, MAX_CHUNK_BYTES, decode_frame, encode_frame
from coord_protocol.frames import FrameSplitter
from tests.transport.strategies import TALK

LENGTH_BYTES = 4


def checked(content: bytes | bytearray) -> bytes:
    """Return a frame with a correct checksum, without its length."""
    return bytes(content) + crc32(content).to_bytes(4, "little")


@given(TALK)
def test_every_frame_survives_encoding(messages: list[PeerMessage]) -> None:
    """The decoded messages have the same order and types."""
    (frame,) = FrameSplitter().feed(encode_frame(messages))

    arrived = decode_frame(frame)

    assert arrived == messages
    assert [type(message) for message in arrived] == [type(message) for message in messages]


@given(st.binary(max_size=80))
def test_random_bytes_are_refused_or_valid_frame(noise: bytes) -> None:
    """No other exception is raised. If the bytes are accepted, encoding the messages returns the same bytes."""
    try:
        messages = decode_frame(checked(noise))
    except MalformedMessage:
        return
    assert encode_frame(messages)[LENGTH_BYTES:] == checked(noise)


@given(TALK, st.data())
def test_changed_byte_is_noticed(messages: list[PeerMessage], data: st.DataObject) -> None:
    frame = bytearray(encode_frame(messages)[LENGTH_BYTES:])
    frame[data.draw(st.integers(0, len(frame) - 1))] ^= data.draw(st.integers(1, 255))

    with pytest.raises(MalformedMessage, match="the checksum of"):
        decode_frame(bytes(frame))


@given(TALK, st.data())
def test_wrong_frame_is_refused_or_valid(messages: list[PeerMessage], data: st.DataObject) -> None:
    """The sender made a mistake before it computed the checksum: a changed byte, a missing end, or additional bytes at
    the end. Messages in msgpack have several encodings."""
    frame = bytearray(encode_frame(messages)[LENGTH_BYTES:-LENGTH_BYTES])
    damage = data.draw(st.sampled_from(("flip", "cut", "extend")))
    position = data.draw(st.integers(0, len(frame) - 1))
    if damage == "flip":
        frame[position] ^= data.draw(st.integers(1, 255))
    elif damage == "cut":
        del frame[position:]
    else:
        frame += data.draw(st.binary(min_size=1, max_size=30))

    try:
        decoded = decode_frame(checked(frame))
    except MalformedMessage:
        return
    again = encode_frame(decoded)[LENGTH_BYTES:]
    assert again == checked(frame) or (
        _has_packed(decoded) and encode_frame(decode_frame(again))[LENGTH_BYTES:] == again
    )


def _has_packed(messages: list[PeerMessage]) -> bool:
    return any(isinstance(message, Deltas) for message in messages)


def test_deeply_nested_message_is_refused() -> None:
    """A decoder that follows each level needs as much stack."""
    body = bytes([DELTAS]) + b"\x93\x91\x96" + b"\x91" * 100_000
    with pytest.raises(MalformedMessage, match="kind 74"):
        decode_frame(checked(len(body).to_bytes(4, "big") + body))


@pytest.mark.parametrize(
    ("frame", "complaint"),
    [
        (b"", "a frame without messages"),
        (b"\0\0\0", "a frame without messages"),
        (b"\0\0\0\0", "an empty message"),
        (b"\xff\xff\xff\xff\x40", "4294967295 bytes where the frame has 1 left"),
        (b"\0\0\0\x01\x40\0\0", "2 bytes after the last message"),
        (b"\0\0\0\x01\x3f", "kind 63"),
        (b"\0\0\0\x01\x4a", "kind 74"),
        (b"\0\0\0\x01\x41", "kind 65 does not have 1 bytes"),
    ],
)
def test_invalid_frame_is_refused_with_reason(frame: bytes, complaint: str) -> None:
    """The link is closed, and the reason is logged."""
    with pytest.raises(MalformedMessage, match=complaint):
        decode_frame(checked(frame))


def test_snapshot_chunk_beyond_end_is_refused() -> None:
    chunk = SnapshotChunk(LogId(Index(7), Term(1)), 5, 4, 0, b"state")
    with pytest.raises(MalformedMessage, match="not part of a snapshot"):
        decode_frame(encode_frame([chunk])[LENGTH_BYTES:])


def test_too_long_snapshot_request_is_refused() -> None:
    fetch = FetchSnapshot(LogId(Index(7), Term(1)), 5, 0, MAX_CHUNK_BYTES + 1)
    with pytest.raises(MalformedMessage, match="1048577 bytes of a snapshot"):
        decode_frame(encode_frame([fetch])[LENGTH_BYTES:])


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
