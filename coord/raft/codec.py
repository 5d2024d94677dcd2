"""Encoding of messages: one byte for the kind, then fixed fields, big-endian. Framing is done by the transport.

    0  Append           term prev_index prev_term commit_index durable_index round count, and for each entry batch:
       count term length data; a count of 0 stands for one entry that is a configuration
    1  AppendReply      term round match_index
    2  AppendRejected   term round prev_index hint_index hint_term
    3  RequestPreVote   term last_index last_term
    4  PreVoteReply     term granted
    5  RequestVote      term last_index last_term transfer
    6  VoteReply        term granted
    7  TimeoutNow       term
    8  ReadIndex        term batch
    9  ReadIndexReply   term batch index
   10  NewerTerm        term
   11  OfferSnapshot    term round index snapshot_term
   13  RecoveringReply  integrity incarnation, then a message of kind 1, 2, 4 or 6
   14  SetIntegrity     term integrity incarnation

Terms, indexes, rounds, batch numbers and incarnations take 8 bytes. Lengths, counts and milliseconds take 4 bytes,
flags and integrities 1 byte. The first index of an entry batch is not sent: it follows from the entries before the
batch. The data of entry batches is copied once, into the message.

`decode_message` checks everything that `Raft` assumes about a single message, and rejects any other message.
"""

import struct
from enum import IntEnum
from struct import Struct
from typing import assert_never

from .configuration import decode_configuration
from .messages import (
    Append,
    AppendRejected,
    AppendReply,
    Message,
    NewerTerm,
    OfferSnapshot,
    PreVoteReply,
    ReadIndex,
    ReadIndexReply,
    RecoveringReply,
    RequestPreVote,
    RequestVote,
    SetIntegrity,
    TimeoutNow,
    VoteReply,
)
from .types import MAX_BATCH_BYTES, MAX_BATCHES, MAX_NUMBER, EntryBatch, Integrity

_APPEND = Struct(">BQQQQQQI")
_BATCH = Struct(">IQI")
_APPEND_REPLY = Struct(">BQQQ")
_APPEND_REJECTED = Struct(">BQQQQQ")
_REQUEST_PRE_VOTE = Struct(">BQQQ")
_PRE_VOTE_REPLY = Struct(">BQB")
_REQUEST_VOTE = Struct(">BQQQB")
_VOTE_REPLY = Struct(">BQB")
_TIMEOUT_NOW = Struct(">BQ")
_READ_INDEX = Struct(">BQQ")
_READ_INDEX_REPLY = Struct(">BQQQ")
_NEWER_TERM = Struct(">BQ")
_OFFER_SNAPSHOT = Struct(">BQQQQ")
_RECOVERING_REPLY = Struct(">BBQ")
_SET_INTEGRITY = Struct(">BQBQ")

_CONFIGURATION_COUNT = 0
"""Entry count that marks an entry batch as a configuration. Such a batch has exactly one entry."""


class _Kind(IntEnum):
    """First byte of a message."""

    APPEND = 0
    APPEND_REPLY = 1
    APPEND_REJECTED = 2
    REQUEST_PRE_VOTE = 3
    PRE_VOTE_REPLY = 4
    REQUEST_VOTE = 5
    VOTE_REPLY = 6
    TIMEOUT_NOW = 7
    READ_INDEX = 8
    READ_INDEX_REPLY = 9
    NEWER_TERM = 10
    OFFER_SNAPSHOT = 11
    RECOVERING_REPLY = 13
    SET_INTEGRITY = 14


class MalformedMessage(Exception):
    """A peer sent a message that no correct member would send, at all or in the current state (`plausibility`). Close
    the connection."""


def encode_message(message: Message) -> bytes:
    """Encode one message."""
    match message:
        case Append():
            return _encode_append(message)
        case AppendReply():
            return _APPEND_REPLY.pack(_Kind.APPEND_REPLY, message.term, message.round, message.match_index)
        case ReadIndex():
            return _READ_INDEX.pack(_Kind.READ_INDEX, message.term, message.read_batch)
        case ReadIndexReply():
            return _READ_INDEX_REPLY.pack(_Kind.READ_INDEX_REPLY, message.term, message.read_batch, message.index)
        case AppendRejected(term, round_, prev_index, hint_index, hint_term):
            return _APPEND_REJECTED.pack(_Kind.APPEND_REJECTED, term, round_, prev_index, hint_index, hint_term)
        case RequestPreVote(term, last_index, last_term):
            return _REQUEST_PRE_VOTE.pack(_Kind.REQUEST_PRE_VOTE, term, last_index, last_term)
        case PreVoteReply(term, granted):
            return _PRE_VOTE_REPLY.pack(_Kind.PRE_VOTE_REPLY, term, granted)
        case RequestVote(term, last_index, last_term, transfer):
            return _REQUEST_VOTE.pack(_Kind.REQUEST_VOTE, term, last_index, last_term, transfer)
        case VoteReply(term, granted):
            return _VOTE_REPLY.pack(_Kind.VOTE_REPLY, term, granted)
        case TimeoutNow(term):
            return _TIMEOUT_NOW.pack(_Kind.TIMEOUT_NOW, term)
        case NewerTerm(term):
            return _NEWER_TERM.pack(_Kind.NEWER_TERM, term)
        case OfferSnapshot(term, round_, index, snapshot_term):
            return _OFFER_SNAPSHOT.pack(_Kind.OFFER_SNAPSHOT, term, round_, index, snapshot_term)
        case RecoveringReply(integrity, incarnation, reply):
            return _RECOVERING_REPLY.pack(_Kind.RECOVERING_REPLY, integrity, incarnation) + encode_message(reply)
        case SetIntegrity(term, integrity, incarnation):
            return _SET_INTEGRITY.pack(_Kind.SET_INTEGRITY, term, integrity, incarnation)
        case _:
            assert_never(message)


def _encode_append(message: Append) -> bytes:
    batches = message.batches
    head = _APPEND.pack(
        _Kind.APPEND,
        message.term,
        message.prev_index,
        message.prev_term,
        message.commit_index,
        message.durable_index,
        message.round,
        len(batches),
    )
    if not batches:
        return head
    pieces = [head]
    for batch in batches:
        count = _CONFIGURATION_COUNT if batch.is_configuration else batch.count
        pieces += (_BATCH.pack(count, batch.term, len(batch.data)), batch.data)
    return b"".join(pieces)


def decode_message(body: bytes) -> Message:
    """Decode one message from all bytes of `body`. Raises `MalformedMessage`."""
    if not body:
        raise MalformedMessage("an empty message")
    kind = body[0]
    try:
        return _decode(kind, body)
    except struct.error:
        raise MalformedMessage(f"a message of kind {kind} does not have {len(body)} bytes") from None


def _decode_append(body: bytes) -> Append:
    _, term, prev_index, prev_term, commit_index, durable_index, round_, count = _APPEND.unpack_from(body)
    _check_numbers(term, commit_index, round_)
    _check_log_id(prev_index, prev_term, term)
    if count > MAX_BATCHES:
        raise MalformedMessage(f"{count} entry batches in one Append; at most {MAX_BATCHES} are sent")
    batches: list[EntryBatch] = []
    offset = _APPEND.size
    last_index, last_term = prev_index, prev_term or 1
    for _ in range(count):
        entries, batch_term, length = _BATCH.unpack_from(body, offset)
        start = offset + _BATCH.size
        offset = start + length
        if length > MAX_BATCH_BYTES or offset > len(body):
            raise MalformedMessage(f"an entry batch of {entries} entries and {length} bytes after index {last_index}")
        if entries > (length or 1):  # otherwise a few messages could use up all indexes
            raise MalformedMessage(f"an entry batch of {entries} entries in {length} bytes")
        if not last_term <= batch_term <= term:
            raise MalformedMessage(f"an entry batch of term {batch_term} between terms {last_term} and {term}")
        data = body[start:offset]
        if entries != _CONFIGURATION_COUNT:
            batches.append(EntryBatch(last_index + 1, entries, batch_term, data))
        else:
            entries = 1
            _check_configuration(data)
            batches.append(EntryBatch(last_index + 1, 1, batch_term, data, is_configuration=True))
        last_index, last_term = last_index + entries, batch_term
    if offset != len(body):
        raise MalformedMessage(f"{len(body) - offset} bytes after the last entry batch")
    if last_index > MAX_NUMBER:
        raise MalformedMessage(f"index {last_index} is out of range")
    if durable_index > last_index:
        raise MalformedMessage(f"the leader's disk is at {durable_index}, after the end of the Append at {last_index}")
    return Append(term, prev_index, prev_term, commit_index, round_, tuple(batches), durable_index)


def _decode(kind: int, body: bytes) -> Message:
    match kind:
        case _Kind.APPEND:
            return _decode_append(body)
        case _Kind.APPEND_REPLY:
            _, term, round_, match_index = _APPEND_REPLY.unpack(body)
            _check_numbers(term, round_, match_index)
            return AppendReply(term, round_, match_index)
        case _Kind.APPEND_REJECTED:
            _, term, round_, prev_index, hint_index, hint_term = _APPEND_REJECTED.unpack(body)
            _check_numbers(term, round_, prev_index)
            _check_log_id(hint_index, hint_term, term)
            if hint_index > prev_index:
                raise MalformedMessage(f"hint {hint_index} is after the rejected index {prev_index}")
            return AppendRejected(term, round_, prev_index, hint_index, hint_term)
        case _Kind.REQUEST_PRE_VOTE:
            _, term, last_index, last_term = _REQUEST_PRE_VOTE.unpack(body)
            _check_numbers(term)
            _check_log_id(last_index, last_term, term - 1)
            return RequestPreVote(term, last_index, last_term)
        case _Kind.PRE_VOTE_REPLY:
            _, term, granted = _PRE_VOTE_REPLY.unpack(body)
            _check_numbers(term + 1)
            return PreVoteReply(term, _flag(granted))
        case _Kind.REQUEST_VOTE:
            _, term, last_index, last_term, transfer = _REQUEST_VOTE.unpack(body)
            _check_numbers(term)
            _check_log_id(last_index, last_term, term - 1)
            return RequestVote(term, last_index, last_term, _flag(transfer))
        case _Kind.VOTE_REPLY:
            _, term, granted = _VOTE_REPLY.unpack(body)
            _check_numbers(term + 1)
            return VoteReply(term, _flag(granted))
        case _Kind.TIMEOUT_NOW:
            _, term = _TIMEOUT_NOW.unpack(body)
            _check_numbers(term)
            return TimeoutNow(term)
        case _Kind.READ_INDEX:
            _, term, read_batch = _READ_INDEX.unpack(body)
            _check_numbers(term, read_batch)
            return ReadIndex(term, read_batch)
        case _Kind.READ_INDEX_REPLY:
            _, term, read_batch, index = _READ_INDEX_REPLY.unpack(body)
            _check_numbers(term, read_batch, index)
            return ReadIndexReply(term, read_batch, index)
        case _Kind.NEWER_TERM:
            _, term = _NEWER_TERM.unpack(body)
            _check_numbers(term)
            return NewerTerm(term)
        case _Kind.OFFER_SNAPSHOT:
            _, term, round_, index, snapshot_term = _OFFER_SNAPSHOT.unpack(body)
            _check_numbers(term, round_)
            _check_log_id(index, snapshot_term, term)
            if index == 0:
                raise MalformedMessage("an offer of an empty snapshot")
            return OfferSnapshot(term, round_, index, snapshot_term)
        case _Kind.RECOVERING_REPLY:
            return _decode_recovering_reply(body)
        case _Kind.SET_INTEGRITY:
            _, term, integrity, incarnation = _SET_INTEGRITY.unpack(body)
            _check_numbers(term, incarnation)
            return SetIntegrity(term, _integrity(integrity), incarnation)
        case _:
            raise MalformedMessage(f"no message is of kind {kind}")


def _decode_recovering_reply(body: bytes) -> RecoveringReply:
    _, number, incarnation = _RECOVERING_REPLY.unpack_from(body)
    integrity, inner = _integrity(number), body[_RECOVERING_REPLY.size :]
    if inner[:1] == body[:1]:  # otherwise a message could be nested so deeply that decoding fails
        raise MalformedMessage("a reply of a recovering member within another")
    reply = decode_message(inner)
    if not isinstance(reply, AppendReply | AppendRejected | PreVoteReply | VoteReply):
        raise MalformedMessage(f"{type(reply).__name__} is not a reply of a recovering member")
    if integrity is Integrity.INTACT or not 0 < incarnation <= MAX_NUMBER:
        raise MalformedMessage(f"incarnation {incarnation} of a recovering member has integrity {integrity}")
    return RecoveringReply(integrity, incarnation, reply)


def _integrity(value: int) -> Integrity:
    if value > max(Integrity):
        raise MalformedMessage(f"an integrity is 0 to {max(Integrity):d}, not {value}")
    return Integrity(value)


def _check_numbers(term: int, *others: int) -> None:
    if not 0 < term <= MAX_NUMBER:  # a reply to a request for a vote may have term 0; its decoder adds 1
        raise MalformedMessage(f"term {term} is out of range")
    for number in others:
        if number > MAX_NUMBER:
            raise MalformedMessage(f"{number} is out of range")


def _check_log_id(index: int, term: int, max_term: int) -> None:
    """Check the index and term of an entry, or of the position before the first entry. `max_term`: highest term that
    the log can contain."""
    if index > MAX_NUMBER or term > max_term or (index == 0) != (term == 0):
        raise MalformedMessage(f"no entry {index} of term {term} is possible in a log whose highest term is {max_term}")


def _check_configuration(data: bytes) -> None:
    try:
        decode_configuration(data)
    except ValueError as error:
        raise MalformedMessage(str(error)) from None


def _flag(value: int) -> bool:
    if value > 1:
        raise MalformedMessage(f"a flag is 0 or 1, not {value}")
    return value == 1
