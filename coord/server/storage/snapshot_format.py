"""Format of snapshot files. `snapshot_files.py` describes the directory.

A file is a sequence of *pieces*:

      0   4  magic "CSP1"
      4   4  check    CRC-32 of the rest of the piece, seeded with the file's id and the piece's number
      8   4  number   0, 1, 2, …
     12   1  kind     then 3 bytes of zero
     16   4  length   of the data in bytes
     20      data

    kind      data
    1 HEAD    format u32; cluster, index, term, file id u64; `LogSummary` at that index: chain, entry batches u64, peaks
    2 STATE   a piece of the state (`coord.core.state.snapshots`)
    3 END     number of pieces before it u32; SHA-256 of all of them

All numbers are big-endian. HEAD is the first piece, and END the last.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from hashlib import sha256
from struct import Struct
from typing import NamedTuple
from zlib import crc32

from coord.core.proofs import HASH_BYTES
from coord.core.raft.types import Index, LogId, Term
from coord.server.storage.errors import DamagedFile, NewerFormat
from coord.server.storage.files import ReadableFiles
from coord.server.storage.hash_chain import LogSummary
from coord.server.storage.records import FORMAT

MAGIC = b"CSP1"
HEAD = 1
STATE = 2
END = 3
PIECE_HEAD = Struct(">4sIIB3xI")  # magic, check, number, kind, length
PIECE_FIELDS = Struct(">IB3xI")  # PIECE_HEAD after its check
HEAD_DATA = Struct(">IQQQQ16sQ")  # format, cluster, index, term, file id, log hash, entry batches; the peaks follow
END_DATA = Struct(">I32s")
SEED_FIELDS = Struct(">QI")  # file id, number of the piece


@dataclass(frozen=True, slots=True)
class Head:
    """Head of a snapshot: its log position, its cluster, and its file id."""

    log_id: LogId
    cluster: int
    id: int
    summary: LogSummary
    """Hashes of the log up to `log_id`."""
    size: int = 0
    """Size of the whole file in bytes; 0 if not known yet."""
    format: int = FORMAT


class Piece(NamedTuple):
    """A piece that was read from a snapshot file."""

    kind: int
    """HEAD, STATE or END."""
    data: bytes
    end: int
    """Offset of the next piece."""


def name_of(log_id: LogId, ending: str = "snap") -> str:
    """Return the file name of the snapshot at `log_id`.

    >>> name_of(LogId(Index(4711), Term(2)))
    '00000000000000004711.snap'
    """
    return f"{log_id.index:020d}.{ending}"


def encode_piece(id_: int, number: int, kind: int, data: bytes) -> bytes:
    return piece_head(id_, number, kind, data) + data


def piece_head(id_: int, number: int, kind: int, data: bytes) -> bytes:
    """Return the bytes that precede `data` in a piece."""
    fields = PIECE_FIELDS.pack(number, kind, len(data))
    check = crc32(data, crc32(fields, _seed(id_, number)))
    return PIECE_HEAD.pack(MAGIC, check, number, kind, len(data))


def _seed(id_: int, number: int) -> int:
    """Return the checksum seed that ties a piece to its file and position. The seed of the first piece does not depend
    on the file id, because the reader learns the id from that piece."""
    return crc32(SEED_FIELDS.pack(id_ if number else 0, number))


def encode_head(head: Head) -> bytes:
    log_id = head.log_id
    summary = head.summary
    fixed = HEAD_DATA.pack(
        head.format, head.cluster, log_id.index, log_id.term, head.id, summary.log_hash, summary.batches
    )
    return fixed + summary.peaks


def decode_head(data: bytes, size: int = 0) -> Head:
    format_version, cluster, index, term, id_, log_hash, batches = HEAD_DATA.unpack_from(data)
    summary = LogSummary(log_hash, batches, data[HEAD_DATA.size :])
    return Head(LogId(Index(index), Term(term)), cluster, id_, summary, size, format_version)


def _is_head(data: bytes) -> bool:
    """Return whether `data` has the right length for the data of a HEAD piece."""
    if len(data) < HEAD_DATA.size:
        return False

    # The fixed fields are followed by one Merkle peak for each 1 bit in the number of entry batches.
    batches: int = HEAD_DATA.unpack_from(data)[-1]
    return len(data) == HEAD_DATA.size + HASH_BYTES * batches.bit_count()


def read_intact_piece(
    files: ReadableFiles, name: str, offset: int, limit: int, number: int, head: Head | None
) -> Piece | None:
    """Return the piece at `offset`. Returns None if the piece extends beyond `limit`, is damaged, or is not piece
    `number` of the file that `head` describes."""
    raw = files.read(name, offset, PIECE_HEAD.size)
    if len(raw) < PIECE_HEAD.size:
        return None

    magic, check, stored_number, kind, length = PIECE_HEAD.unpack(raw)
    end = offset + PIECE_HEAD.size + length
    is_first = number == 0
    allowed_kinds = (HEAD,) if is_first else (STATE, END)
    if magic != MAGIC or stored_number != number or end > limit or kind not in allowed_kinds:
        return None

    data = files.read(name, offset + PIECE_HEAD.size, length)
    seed = _seed(0 if head is None else head.id, number)
    fields = raw[PIECE_HEAD.size - PIECE_FIELDS.size :]
    if len(data) < length or crc32(data, crc32(fields, seed)) != check:
        return None
    if is_first and not _is_head(data):
        return None
    return Piece(kind, data, end)


def is_cut_short(files: ReadableFiles, name: str) -> bool:
    """Return whether a snapshot lacks its last piece, as after an interrupted copy. A crash cannot cause that."""
    last_piece_at = files.size(name) - PIECE_HEAD.size - END_DATA.size
    return last_piece_at < 0 or files.read(name, last_piece_at, len(MAGIC)) != MAGIC


class SnapshotReader:
    """Reads a snapshot file from start to end, and checks it."""

    def __init__(self, files: ReadableFiles, name: str) -> None:
        """Read the head. Raises `DamagedFile`; `NewerFormat` if a newer release wrote the file."""
        self._files = files
        self._name = name
        self._size = files.size(name)
        found = read_intact_piece(files, name, offset=0, limit=self._size, number=0, head=None)
        if found is None:
            raise self._build_damage_error(0, "it does not have the header of a snapshot")
        _, data, self.offset = found
        """Offset of the next piece to read."""
        self.head = decode_head(data, self._size)
        if self.head.format > FORMAT:
            raise NewerFormat(f"{files.directory}/{name}", self.head.format, FORMAT)

    def pieces(self) -> Iterator[bytes]:
        """Yield the pieces of the state. They are valid only if the iterator ends without an error: raises
        `DamagedFile` if the file is not as it was written."""
        digest = sha256(self._files.read(self._name, 0, self.offset))
        number = 1
        while True:
            found = read_intact_piece(self._files, self._name, self.offset, self._size, number, self.head)
            if found is None:
                raise self._build_damage_error(self.offset, f"piece {number} is damaged or missing")
            kind, data, end = found
            if kind == END:
                break
            digest.update(self._files.read(self._name, self.offset, end - self.offset))
            number += 1
            self.offset = end
            yield data

        # The END piece holds the number and the digest of all pieces before it.
        if data != END_DATA.pack(number, digest.digest()):
            raise self._build_damage_error(self.offset, "the checksum at the end does not match")
        if end != self._size:
            raise self._build_damage_error(end, f"{self._size - end} bytes follow the end")
        self.offset = end

    def _build_damage_error(self, offset: int, what: str) -> DamagedFile:
        return DamagedFile(self._files.directory, self._name, offset, what)
