"""The format of a file with a part of the log.

     0   4  magic "CBL1"
     4   4  check    CRC-32 of the rest of this head
     8   4  format   the format version of data directories
    12   8  cluster
    20   8  index    )
    28   8  term     ) of the entry before the file's first entry
    36  16  log hash )
    52      records as in the write-ahead log (`coord.server.storage.wal`), of kind ENTRY_BATCH or CONFIGURATION

Each record has its CRC, and the hash of the whole log up to and including that record. This detects changed bytes, and
files in the wrong order.
"""

from collections.abc import Iterator
from struct import Struct
from zlib import crc32

from coord.core.raft.types import EntryBatch, Index, LogId, Term
from coord.server.storage.errors import DamagedFile, NewerFormat
from coord.server.storage.files import ReadableFiles
from coord.server.storage.records import CHECK, FORMAT, RECORD_HEAD, RecordKind, decode_records, follows

MAGIC = b"CBL1"
HEAD_FIELDS = Struct(">IQQQ16s")  # format, cluster, index, term, log hash
_KINDS = (RecordKind.ENTRY_BATCH, RecordKind.CONFIGURATION)
HEAD_BYTES = len(MAGIC) + CHECK.size + HEAD_FIELDS.size


def encode_head(cluster: int, log_id: LogId, log_hash: bytes) -> bytes:
    fields = HEAD_FIELDS.pack(FORMAT, cluster, log_id.index, log_id.term, log_hash)
    return MAGIC + CHECK.pack(crc32(fields)) + fields


class LogFile:
    """A log file that is read from start to end, and checked on the way."""

    def __init__(self, files: ReadableFiles, name: str, cluster: int, log_id: LogId, log_hash: bytes) -> None:
        """Open a file that should continue after `log_id`. Raises `DamagedFile`; `NewerFormat` if a newer release wrote
        it."""
        self._files = files
        self._name = name
        self._size = files.size(name)
        self.log_id = log_id
        self.log_hash = log_hash
        """Hash of the log read so far."""
        self.offset = HEAD_BYTES
        head = files.read(name, 0, HEAD_BYTES)
        fields = head[-HEAD_FIELDS.size :]
        if head[: -HEAD_FIELDS.size] != MAGIC + CHECK.pack(crc32(fields)):
            raise self._damaged(0, "it does not have the header of a log file")
        written_by, *found = HEAD_FIELDS.unpack(fields)
        if written_by > FORMAT:
            raise NewerFormat(f"{files.directory}/{name}", written_by, FORMAT)
        if found != [cluster, log_id.index, log_id.term, log_hash]:
            raise self._damaged(0, f"it does not continue after index {log_id.index} of cluster {cluster:x}")

    def batches(self) -> Iterator[EntryBatch]:
        """Yield the entry batches of the file. Raises `DamagedFile` at the first damaged record."""
        while self.offset < self._size:
            head = self._files.read(self._name, self.offset, RECORD_HEAD.size)
            length = RECORD_HEAD.unpack(head)[2] if len(head) == RECORD_HEAD.size else 0
            end = self.offset + RECORD_HEAD.size + length
            if end > self._size:
                raise self._damaged(self.offset, "the record is truncated, or its header is damaged")
            data = self._files.read(self._name, self.offset + RECORD_HEAD.size, length)
            records, is_whole = decode_records(head + data)
            if not is_whole or len(records) != 1:
                raise self._damaged(self.offset, "the record does not match its checksum")
            record = records[0]
            is_next = record.kind in _KINDS and record.first == self.log_id.index + 1 and record.count > 0
            if not is_next or not follows(record, self.log_hash):
                raise self._damaged(self.offset, f"the record does not follow index {self.log_id.index}")
            is_configuration = record.kind == RecordKind.CONFIGURATION
            batch = EntryBatch(Index(record.first), record.count, Term(record.term), data, is_configuration)
            self.log_id, self.log_hash, self.offset = LogId(batch.last, batch.term), record.log_hash, end
            yield batch

    def _damaged(self, offset: int, what: str) -> DamagedFile:
        return DamagedFile(self._files.directory, self._name, offset, what)
