"""Encoding of all messages that one turn of the main loop sends to one member, as one frame.

    length (4)      of everything that follows, big-endian
    messages        an array in msgpack. Each message is an array of its tag and its fields.
    check (4)       CRC-32 of the messages, little-endian. TCP's checksum is not enough: it has 16 bits, and does not
                    protect data in the memory of network devices.

The classes in `coord.core.raft.messages` and `coord.core.replica.messages` define the tags, and the order of the
fields.

`decode_frame` refuses each message that no correct member sends in any state. First msgspec checks the type and the
limits in the annotation of each field; it checks a length before it allocates memory. Then `_check_message` checks the
rules that annotations cannot express. The receiver of a message checks it against its own state.
"""

from collections.abc import Sequence
from struct import Struct
from typing import Annotated, Final
from zlib import crc32

import msgspec

from coord.core.limits import Limit
from coord.core.raft.membership import decode_configuration
from coord.core.raft.messages import (
    Append,
    AppendRejected,
    AppendReply,
    MalformedMessage,
    Message,
    OfferSnapshot,
    PreVoteReply,
    RecoveringReply,
    RequestPreVote,
    RequestVote,
    VoteReply,
)
from coord.core.raft.types import MAX_NUMBER, EntryBatch, Integrity
from coord.core.replica.messages import FetchSnapshot, PeerMessage, RelayedAppend, SnapshotChunk

MAX_PEER_FRAME_BYTES: Final[Annotated[int, Limit(is_scaled=True)]] = 64 << 20
"""Messages of one turn: a few entry batches of at most 512 KiB, or forwarded blocks."""

MAX_MESSAGES = 1 << 20
"""Maximum number of messages in a frame; a busy turn sends a few thousand. The shortest message has two bytes, so
`MAX_PEER_FRAME_BYTES` alone would allow 33 million."""

_LENGTH = Struct(">I")
_CHECK = Struct("<I")
_CRC_RESIDUE = 0x2144DF1C  # CRC-32 of any data that is followed by its own CRC-32, little-endian

_Messages = Annotated[list[PeerMessage], msgspec.Meta(min_length=1, max_length=MAX_MESSAGES)]
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(_Messages).decode

# If several followers have the same progress, the leader sends the same Append to each, alone in its frame, so the last
# frame is cached. That saves two copies of the entries and their checksum for each such follower. The bytes are also
# held in memory only once while they wait to be sent.
_last_encoded: tuple[PeerMessage | None, bytes] = (None, b"")


def encode_frame(messages: Sequence[PeerMessage]) -> bytes:
    """Return the frame for one member in one turn, including its length field. `messages` must not be empty."""
    global _last_encoded  # noqa: PLW0603 - see the comment at `_last_encoded`
    assert messages, "a frame must have at least one message"
    if len(messages) > 1:
        return _build_frame(messages)
    message, frame = _last_encoded
    if message is not messages[0]:
        frame = _build_frame(messages)
        _last_encoded = (messages[0], frame)
    return frame


def _build_frame(messages: Sequence[PeerMessage]) -> bytes:
    content = _encode(messages)
    return b"".join((_LENGTH.pack(len(content) + _CHECK.size), content, _CHECK.pack(crc32(content))))


def decode_frame(frame: bytes) -> list[PeerMessage]:
    """Return the messages of a frame (without its length), at least one. Raises `MalformedMessage`."""
    if crc32(frame) != _CRC_RESIDUE:
        raise MalformedMessage(
            f"the checksum of {len(frame)} bytes is wrong: the memory of a network device, or of one of the machines,"
            " may be faulty"
        )
    try:
        messages: list[PeerMessage] = _decode(memoryview(frame)[: -_CHECK.size])
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise MalformedMessage(f"a frame of {len(frame)} bytes is invalid: {error}") from None
    for message in messages:
        _check_message(message)
    return messages


def _check_message(message: PeerMessage) -> None:
    """Raise `MalformedMessage` if the fields of a message contradict each other."""
    if isinstance(message, Message):
        _check_raft_message(message)
    elif isinstance(message, RelayedAppend):
        _check_raft_message(message.append)
    elif isinstance(message, FetchSnapshot):
        _check_snapshot(message.log_id.index, message.log_id.term)
    elif isinstance(message, SnapshotChunk):
        _check_snapshot(message.log_id.index, message.log_id.term)
        length = len(message.data)
        offset = message.offset
        size = message.size
        if offset + length > size:
            raise MalformedMessage(f"{length} bytes at {offset} are not part of a snapshot of {size} bytes")


def _check_raft_message(message: Message) -> None:
    """Check everything that `Raft` assumes about a single message."""
    term = message.term
    # A member that refuses a vote may not have entered any term yet.
    if term == 0 and not isinstance(message, PreVoteReply | VoteReply | RecoveringReply):
        raise MalformedMessage(f"{type(message).__name__} of term 0; terms begin at 1")
    match message:
        case AppendReply():
            pass  # the most frequent message skips the other comparisons
        case Append():
            _check_append(message)
        case AppendRejected():
            _check_log_id(message.hint_index, message.hint_term, term)
            if message.hint_index > message.prev_index:
                raise MalformedMessage(f"hint {message.hint_index} is after the rejected index {message.prev_index}")
        case RequestPreVote() | RequestVote():
            # A candidate has no entries of the term in which it wants to be elected.
            _check_log_id(message.last_index, message.last_term, term - 1)
        case PreVoteReply() | VoteReply():
            if term == MAX_NUMBER:
                raise MalformedMessage(f"no election is possible after term {term}")
        case OfferSnapshot():
            _check_log_id(message.index, message.snapshot_term, term)
            _check_snapshot(message.index, message.snapshot_term)
        case RecoveringReply(integrity, incarnation, reply):
            if integrity is Integrity.INTACT or incarnation == 0:
                raise MalformedMessage(f"incarnation {incarnation} of a recovering member has integrity {integrity}")
            _check_raft_message(reply)


def _check_append(append: Append) -> None:
    """Check that the entry batches follow each other without gaps, and that their terms never decrease."""
    _check_log_id(append.prev_index, append.prev_term, append.term)

    last_index = append.prev_index
    last_term = append.prev_term or 1  # entries have terms from 1 on
    for batch in append.batches:
        if batch.first != last_index + 1:
            raise MalformedMessage(f"an entry batch at index {batch.first} follows index {last_index}")
        if batch.count > (len(batch.data) or 1):  # otherwise a few messages could use up all indexes
            raise MalformedMessage(f"an entry batch of {batch.count} entries in {len(batch.data)} bytes")
        if not last_term <= batch.term <= append.term:
            raise MalformedMessage(f"an entry batch of term {batch.term} between terms {last_term} and {append.term}")
        if batch.is_configuration:
            _check_configuration(batch)
        last_index = batch.last
        last_term = batch.term

    if last_index > MAX_NUMBER:
        raise MalformedMessage(f"index {last_index} is out of range")
    if append.durable_index > last_index:
        raise MalformedMessage(
            f"the leader's disk is at {append.durable_index}, after the end of the Append at {last_index}"
        )


def _check_configuration(batch: EntryBatch) -> None:
    if batch.count != 1:
        raise MalformedMessage(f"a configuration is one entry, not {batch.count}")
    try:
        decode_configuration(batch.data)
    except ValueError as error:
        raise MalformedMessage(str(error)) from None


def _check_log_id(index: int, term: int, max_term: int) -> None:
    """Check that a log with terms up to `max_term` can have this position.

    Index 0 and term 0 occur only together, as the position before the first entry.
    """
    if term > max_term or (index == 0) != (term == 0):
        raise MalformedMessage(f"no entry {index} of term {term} is possible in a log whose highest term is {max_term}")


def _check_snapshot(index: int, term: int) -> None:
    if index == 0 or term == 0:
        raise MalformedMessage(f"there is no snapshot at {index} of term {term}")
