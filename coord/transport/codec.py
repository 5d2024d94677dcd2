"""Encoding of all messages that one turn of the main loop sends to one member, as one frame.

    length (4)          of everything that follows
    for each message:
        length (4)      of its body
        body            kind (1), then the fields of that kind
    check (4)           CRC-32 of all messages, little-endian. TCP's checksum is not enough: it has 16 bits, and
                        does not protect data in the memory of network devices.

Kinds below 64 are Raft messages (`coord.raft.codec`). The others are messages of replicas:

    64  Forward          a block of commands: the rest of the body
    65  FetchSnapshot    index term id offset length
    66  SnapshotChunk    index term id size offset, then the data
    67  NoRoom
    68  CompareState     index
    69  StateDigested    index digest (16)
    70  StateDiffers     index
    71  CompareLog       index term
    72  LogHashed        index hash (16)
    74  Deltas           in msgpack
    75  ChainReport      index stable
    76  RelayedAppend    number of members in the route (2), the members (4 each), then the Append
    77  PriorityReport   priority (2) links (4) ready_ms wants_answer (1)
    78  Ping             time
    79  Pong             time

All numbers except the check are big-endian. A field without a stated length takes 8 bytes.
"""

import struct
from collections.abc import Sequence
from struct import Struct
from typing import Annotated, Final, TypeAlias, assert_never
from zlib import crc32

import msgspec

from coord.crdt.delta import DeltaId, Part
from coord.limits import Limit
from coord.raft.codec import MalformedMessage, decode_message, encode_message
from coord.raft.messages import Append, Message
from coord.raft.types import MAX_NUMBER, Index, LogId, Term
from coord.replica.messages import (
    ChainReport,
    CompareLog,
    CompareState,
    Deltas,
    FetchSnapshot,
    Forward,
    LogHashed,
    NoRoom,
    PeerMessage,
    Ping,
    Pong,
    PriorityReport,
    RelayedAppend,
    SnapshotChunk,
    StateDiffers,
    StateDigested,
)

FORWARD = 64  # far from the kinds of Raft messages, which are numbered from 0 and may grow
FETCH_SNAPSHOT = 65
SNAPSHOT_CHUNK = 66
NO_ROOM = 67
COMPARE_STATE = 68
STATE_DIGESTED = 69
STATE_DIFFERS = 70
COMPARE_LOG = 71
LOG_HASHED = 72
DELTAS = 74
CHAIN_REPORT = 75
RELAYED_APPEND = 76
PRIORITY_REPORT = 77
PING = 78
PONG = 79

MAX_FRAME_BYTES: Final[Annotated[int, Limit(is_scaled=True)]] = 64 << 20
"""Messages of one turn: a few entry batches of at most 512 KiB, or forwarded blocks."""

MAX_CHUNK_BYTES: Final[Annotated[int, Limit(is_scaled=True)]] = 1 << 20
"""Four times the requested length; limits the memory that another member can make us use."""

_LENGTH = Struct(">I")
_CHECK = Struct("<I")
_VALID = 0x2144DF1C  # CRC-32 of any data that is followed by its own CRC-32, little-endian
_FETCH_SNAPSHOT = Struct(">BQQQQQ")
_SNAPSHOT_CHUNK = Struct(">BQQQQQ")
_INDEX = Struct(">BQ")
_COMPARE_LOG = Struct(">BQQ")
_CHAIN_REPORT = Struct(">BQQ")
_PRIORITY_REPORT = Struct(">BHIQ?")
_ROUTE_LENGTH = Struct(">BH")
_DIGESTED = Struct(">BQ16s")
_encode_content = msgspec.msgpack.Encoder().encode
_Positions: TypeAlias = list[tuple[DeltaId, Annotated[int, msgspec.Meta(ge=0)]]]
_decode_deltas = msgspec.msgpack.Decoder(tuple[str, list[Part], _Positions, str, _Positions]).decode

# If several followers have the same progress, the leader sends the same Append to each, alone in its frame. So the last
# frame is cached. Measured savings for each such follower and turn: 2 µs, 5 µs with 50 kB of entries, 34 µs with 500
# kB. The bytes are also held in memory only once while they wait to be sent.
_last: tuple[PeerMessage | None, bytes] = (None, b"")


def encode_frame(messages: Sequence[PeerMessage]) -> bytes:
    """Return the frame for one member in one turn, including its length field. `messages` must not be empty."""
    global _last  # noqa: PLW0603 - see the comment at `_last`
    assert messages, "a frame must have at least one message"
    if len(messages) > 1:
        return _frame(b"".join([piece for body in map(_encode, messages) for piece in (_LENGTH.pack(len(body)), body)]))
    message, frame = _last
    if message is not messages[0]:
        body = _encode(messages[0])
        frame = _frame(_LENGTH.pack(len(body)) + body)
        _last = (messages[0], frame)
    return frame


def _frame(content: bytes) -> bytes:
    return b"".join((_LENGTH.pack(len(content) + _CHECK.size), content, _CHECK.pack(crc32(content))))


def _encode(message: PeerMessage) -> bytes:
    if isinstance(message, Message):
        return encode_message(message)
    match message:
        case Forward(block):
            return bytes([FORWARD]) + block
        case FetchSnapshot(log_id, id_, offset, length):
            return _FETCH_SNAPSHOT.pack(FETCH_SNAPSHOT, log_id.index, log_id.term, id_, offset, length)
        case SnapshotChunk(log_id, id_, size, offset, data):
            return _SNAPSHOT_CHUNK.pack(SNAPSHOT_CHUNK, log_id.index, log_id.term, id_, size, offset) + data
        case NoRoom():
            return bytes([NO_ROOM])
        case CompareState(index):
            return _INDEX.pack(COMPARE_STATE, index)
        case StateDigested(index, digest):
            return _DIGESTED.pack(STATE_DIGESTED, index, digest)
        case StateDiffers(index):
            return _INDEX.pack(STATE_DIFFERS, index)
        case CompareLog(log_id):
            return _COMPARE_LOG.pack(COMPARE_LOG, log_id.index, log_id.term)
        case LogHashed(index, hash_):
            return _DIGESTED.pack(LOG_HASHED, index, hash_)
        case ChainReport(index, stable):
            return _CHAIN_REPORT.pack(CHAIN_REPORT, index, stable)
        case PriorityReport(priority, links, ready_ms, wants_answer):
            return _PRIORITY_REPORT.pack(PRIORITY_REPORT, priority, links, ready_ms, wants_answer)
        case RelayedAppend(append, route):
            return struct.pack(f">BH{len(route)}I", RELAYED_APPEND, len(route), *route) + encode_message(append)
        case Ping(sent_us) | Pong(sent_us):
            return _INDEX.pack(PING if isinstance(message, Ping) else PONG, sent_us)
        case Deltas():
            return bytes([DELTAS]) + _encode_content(msgspec.structs.astuple(message))
        case _:
            assert_never(message)


def decode_frame(frame: bytes) -> list[PeerMessage]:
    """Return the messages of a frame (without its length), at least one. Raises `MalformedMessage`."""
    if crc32(frame) != _VALID:
        raise MalformedMessage(
            f"the checksum of {len(frame)} bytes is wrong: the memory of a network device, or of one of the machines,"
            " may be faulty"
        )
    size = len(frame) - _CHECK.size
    messages: list[PeerMessage] = []
    end = 0
    while end + _LENGTH.size <= size:
        (length,) = _LENGTH.unpack_from(frame, end)
        start = end + _LENGTH.size
        end = start + length
        if end > size:
            raise MalformedMessage(f"a message of {length} bytes where the frame has {size - start} left")
        body = frame[start:end]
        messages.append(_decode(body) if body and body[0] >= FORWARD else decode_message(body))
    rest = size - end
    if rest or not messages:
        raise MalformedMessage(f"{rest} bytes after the last message" if messages else "a frame without messages")
    return messages


def _decode(body: bytes) -> PeerMessage:
    """Decode a message that is not one of Raft's."""
    kind = body[0]
    try:
        if kind == FORWARD:
            return Forward(body[1:])
        if kind == FETCH_SNAPSHOT:
            return _decode_fetch(body)
        if kind == SNAPSHOT_CHUNK:
            return _decode_chunk(body)
        if kind == NO_ROOM and len(body) == 1:
            return NoRoom()
        if kind in (COMPARE_STATE, STATE_DIFFERS):
            _, index = _INDEX.unpack(body)
            return CompareState(index) if kind == COMPARE_STATE else StateDiffers(index)
        if kind in (STATE_DIGESTED, LOG_HASHED):
            _, index, digest = _DIGESTED.unpack(body)
            return StateDigested(index, digest) if kind == STATE_DIGESTED else LogHashed(index, digest)
        if kind == COMPARE_LOG:
            _, index, term = _COMPARE_LOG.unpack(body)
            return CompareLog(LogId(index, term))
        if kind == CHAIN_REPORT:
            return ChainReport(*_CHAIN_REPORT.unpack(body)[1:])
        if kind == PRIORITY_REPORT:
            return PriorityReport(*_PRIORITY_REPORT.unpack(body)[1:])
        if kind == RELAYED_APPEND:
            return _decode_relayed(body)
        if kind in (PING, PONG):
            _, sent_us = _INDEX.unpack(body)
            return Ping(sent_us) if kind == PING else Pong(sent_us)
        if kind == DELTAS:
            return Deltas(*_decode_deltas(memoryview(body)[1:]))
    except (struct.error, msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        raise MalformedMessage(f"a message of kind {kind} does not have {len(body)} bytes") from None
    raise MalformedMessage(f"no message is of kind {kind}, with {len(body)} bytes")


def _decode_fetch(body: bytes) -> FetchSnapshot:
    _, index, term, id_, offset, length = _FETCH_SNAPSHOT.unpack(body)
    if not 0 < length <= MAX_CHUNK_BYTES:
        raise MalformedMessage(f"{length} bytes of a snapshot were requested; allowed are 1 to {MAX_CHUNK_BYTES}")
    return FetchSnapshot(_log_id(index, term, id_, offset), id_, offset, length)


def _decode_chunk(body: bytes) -> SnapshotChunk:
    _, index, term, id_, size, offset = _SNAPSHOT_CHUNK.unpack_from(body)
    log_id = _log_id(index, term, id_, size)
    data = body[_SNAPSHOT_CHUNK.size :]
    if offset + len(data) > size:
        raise MalformedMessage(f"{len(data)} bytes at {offset} are not part of a snapshot of {size} bytes")
    return SnapshotChunk(log_id, id_, size, offset, data)


def _decode_relayed(body: bytes) -> RelayedAppend:
    route = Struct(f">{_ROUTE_LENGTH.unpack_from(body)[1]}I")
    append = decode_message(body[_ROUTE_LENGTH.size + route.size :])
    if not isinstance(append, Append):
        raise MalformedMessage(f"a relayed {type(append).__name__}: only Appends are relayed")
    return RelayedAppend(append, route.unpack_from(body, _ROUTE_LENGTH.size))


def _log_id(index: int, term: int, *others: int) -> LogId:
    if max(index, term, *others) > MAX_NUMBER or not index or not term:
        raise MalformedMessage(f"there is no snapshot at {index} of term {term}")
    return LogId(Index(index), Term(term))
