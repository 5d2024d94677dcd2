"""Encoding of the write-ahead log: batches of records. `wal.py` describes the format and its meaning."""

import re
from enum import IntEnum
from hashlib import sha256
from struct import Struct
from zlib import crc32

import msgspec

from coord.core.raft.types import EntryBatch, HardState, MemberId, Term

FORMAT = 1
"""Format version of everything in a data directory. Increase it when an older release cannot read the new format."""

SECTOR_BYTES = 512
MAGIC = b"CWL1"
LOG_HASH_BYTES = 16
SEGMENT_NAME = re.compile(r"\d{10}\.wal")
EMPTY_LOG_HASH = bytes(LOG_HASH_BYTES)

CLUSTER_KEY = b"cluster"
"""Key of the local value with which a log names its cluster. A release that does not know the key only copies it."""

BATCH_HEAD = Struct(">4sIQQ16s")  # magic, check, number, length of the records, log hash before the first record
BATCH_FIELDS = Struct(">QQ16s")  # BATCH_HEAD after its check
RECORD_HEAD = Struct(">IB3xIIQQ16s")  # check, kind, length of the data, count, first, term, log hash
RECORD_FIELDS = Struct(">B3xIIQQ")  # RECORD_HEAD between check and log hash
CHECK = Struct(">I")
SEGMENT_DATA = Struct(">IQQQQQ")  # format, member, sequence, term, voted_for (0: none), term of the entry before
LOG_ID_DATA = Struct(">Q16s")  # term and log hash of the entry before
VOTE_DATA = Struct(">Q")  # voted_for (0: none)
SEED_FIELDS = Struct(">Q16s")  # sequence, log hash at the segment's start


class RecordKind(IntEnum):
    """Kinds of records. `wal.py` describes the fields of each kind."""

    SEGMENT = 1
    ENTRY_BATCH = 2
    HARD_STATE = 3
    TRUNCATION = 4
    MARK = 5
    RESTART = 6
    CONFIGURATION = 7
    VALUE = 8


class BatchHead(msgspec.Struct, frozen=True, gc=False):
    """Decoded head of a write batch."""

    number: int
    length: int
    """Length of the records in bytes, without the batch's head and padding."""
    log_hash: bytes

    @property
    def extent(self) -> int:
        """Number of bytes from the start of this batch to the start of the next."""
        return padded(BATCH_HEAD.size + self.length)


class LogRecord(msgspec.Struct, frozen=True, gc=False):
    """Decoded record. The meaning of `count`, `first` and `term` depends on the kind (`wal.py`)."""

    kind: int
    count: int
    first: int
    term: int
    data: bytes
    log_hash: bytes
    """The hash that was stored with the record."""

    @property
    def extent(self) -> int:
        return RECORD_HEAD.size + len(self.data)


def padded(length: int) -> int:
    """Return `length` rounded up to whole sectors.

    >>> padded(1), padded(512), padded(513)
    (512, 512, 1024)
    """
    return (length + SECTOR_BYTES - 1) // SECTOR_BYTES * SECTOR_BYTES


def segment_name(sequence: int) -> str:
    """Return the file name of a segment. Names sort in the order of the numbers.

    >>> segment_name(42)
    '0000000042.wal'
    """
    return f"{sequence:010d}.wal"


def segment_seed(sequence: int, log_hash: bytes) -> int:
    """Return the seed for the checksums of a segment's batch heads.

    The seed ties a head to its segment, so that bytes in a client's data are not mistaken for a batch.
    """
    return crc32(SEED_FIELDS.pack(sequence, log_hash))


def encode_batch_head(number: int, length: int, log_hash: bytes, seed: int) -> bytes:
    """Return the head of a write batch whose records have `length` bytes. `seed` is from `segment_seed`."""
    fields = BATCH_FIELDS.pack(number, length, log_hash)
    return MAGIC + CHECK.pack(crc32(fields, seed)) + fields


def decode_batch_head(data: bytes, seed: int) -> BatchHead | None:
    """Decode a batch head. Return None if the bytes are not a batch head of this segment."""
    if len(data) < BATCH_HEAD.size:
        return None
    magic, check, number, length, log_hash = BATCH_HEAD.unpack_from(data)
    if magic != MAGIC or crc32(data[BATCH_HEAD.size - BATCH_FIELDS.size : BATCH_HEAD.size], seed) != check:
        return None
    return BatchHead(number, length, log_hash)


def next_hash(log_hash: bytes, fields: bytes, data: bytes) -> bytes:
    """Return H_i = SHA-256(H_{i-1} ‖ fields ‖ data), truncated to 128 bits.

    SHA-256 is used because processors have instructions for it: 2.8 µs for 2 KB, compared with 4.4 µs for BLAKE2b
    (measured). 128 bits exclude accidental collisions. An attacker with write access to the disk needs about 2^64
    operations for a collision.
    """
    digest = sha256(log_hash + fields)
    digest.update(data)
    return digest.digest()[:LOG_HASH_BYTES]


def encode_record(
    kind: RecordKind, data: bytes, log_hash: bytes, *, first: int = 0, count: int = 0, term: int = 0
) -> tuple[bytes, bytes]:
    """Return the record's head, which `data` must follow, and the log hash including this record."""
    fields = RECORD_FIELDS.pack(kind, len(data), count, first, term)
    log_hash = next_hash(log_hash, fields, data)
    head = fields + log_hash
    return CHECK.pack(crc32(data, crc32(head))) + head, log_hash


def decode_records(body: bytes) -> tuple[list[LogRecord], bool]:
    """Return the records before the first damaged one, and whether all records are intact.

    This does not check the hash chains, which would need the log hash before the first record.
    """
    records: list[LogRecord] = []
    view = memoryview(body)
    offset = 0
    while offset < len(body):
        if offset + RECORD_HEAD.size > len(body):
            return records, False
        check, kind, length, count, first, term, log_hash = RECORD_HEAD.unpack_from(body, offset)
        data_start = offset + RECORD_HEAD.size
        end = data_start + length
        if end > len(body) or crc32(view[offset + CHECK.size : end]) != check:
            return records, False
        records.append(LogRecord(kind, count, first, term, body[data_start:end], log_hash))
        offset = end
    return records, True


def continues_hash_chain(record: LogRecord, log_hash: bytes) -> bool:
    """Return whether the record's hash is correct after a log that ends with `log_hash`."""
    fields = RECORD_FIELDS.pack(record.kind, len(record.data), record.count, record.first, record.term)
    return next_hash(log_hash, fields, record.data) == record.log_hash


def encode_batch(batch: EntryBatch, log_hash: bytes) -> tuple[bytes, bytes]:
    """Return the head of the record for an entry batch, which `batch.data` must follow, and the log hash after the
    batch."""
    kind = RecordKind.CONFIGURATION if batch.is_configuration else RecordKind.ENTRY_BATCH
    return encode_record(kind, batch.data, log_hash, first=batch.first, count=batch.count, term=batch.term)


def encode_hard_state(state: HardState, log_hash: bytes) -> bytes:
    """Return the record that stores a term and a vote: its head, followed by its data."""
    data = VOTE_DATA.pack(state.voted_for or 0)
    return encode_record(RecordKind.HARD_STATE, data, log_hash, term=state.term)[0] + data


def encode_cut(kind: RecordKind, first: int, term: int, hash_before: bytes, log_hash: bytes) -> bytes:
    """Return a TRUNCATION or a RESTART record. The log continues at `first`, after an entry of `term`, where the log
    hash is `hash_before`."""
    data = LOG_ID_DATA.pack(term, hash_before)
    return encode_record(kind, data, log_hash, first=first)[0] + data


def encode_value(key: bytes, value: bytes, log_hash: bytes) -> bytes:
    """Return the VALUE record, head and data, that stores one of the member's local values."""
    data = key + value
    return encode_record(RecordKind.VALUE, data, log_hash, count=len(key))[0] + data


def name_cluster(cluster: int) -> dict[bytes, bytes]:
    """Return the local value with which a log names its cluster."""
    return {CLUSTER_KEY: cluster.to_bytes(8, "big")}


def set_value(values: dict[bytes, bytes], key: bytes, value: bytes) -> None:
    """Set a local value. An empty value deletes all keys that begin with `key`."""
    if value:
        values[key] = value
    else:
        for other in [other for other in values if other.startswith(key)]:
            del values[other]


def decode_hard_state(term: int, vote: int) -> HardState:
    return HardState(Term(term), MemberId(vote) if vote else None)
