"""The write-ahead log: its format on disk, and how it is written. `recovery.py` reads it.

The log is a sequence of *segments*, files named by their number (`0000000001.wal`, …). A segment is a sequence of
*batches*, followed by zeros up to its end. One call of `Wal.write` writes one batch, with one pwrite and one fdatasync.
(An *entry batch*, in contrast, is a group of log entries: an `EntryBatch`, stored as an ENTRY_BATCH record.)

    batch    starts on a sector (512 bytes) and is padded with zeros to a whole number of sectors
      0   4  magic "CWL1"
      4   4  check     CRC-32 of the rest of this head, seeded with the segment's number and first log hash
      8   8  number    1, 2, 3, … through the whole log
     16   8  length    of the records in bytes
     24  16  log hash  H before the first record
     40      the records, one after another

    record
      0   4  check     CRC-32 of the rest of this record
      4   1  kind      then 3 bytes of zero
      8   4  length    of the data in bytes
     12   4  count     )
     16   8  first     ) depends on the kind
     24   8  term      )
     32  16  log hash  H including this record
     48      data

    kind            first                count     term   data
    1 SEGMENT       next index           0         0      format u32; member, segment, term, vote, term before u64
    2 ENTRY_BATCH   index of 1st entry   entries   term   data of the entry batch
    3 HARD_STATE    0                    0         term   vote u64 (0: none)
    4 TRUNCATION    first removed index  0         0      term u64 and H of the entry before `first`
    5 MARK          0                    0         0      –
    6 RESTART       next index           0         0      the same as for TRUNCATION
    7 CONFIGURATION its index            1         term   the members from this entry on (`coord.core.raft.membership`)
    8 VALUE         0                    key bytes 0      key, then value; no value: delete all keys that begin so

All numbers are big-endian. Each segment's first record is SEGMENT, so that segments can be verified independently, and
the log may begin with any of them: the earlier segments are removed when snapshots contain all their entries.
TRUNCATION removes every entry batch that starts at `first` or later. RESTART removes all entry batches: the log
continues after a snapshot from another member. VALUE records hold the member's local values, which are not replicated;
each segment begins with a copy of all current values. One of them is the id of the cluster (`CLUSTER_KEY`).

*Hash chain.* H_i = SHA-256(H_{i-1} ‖ head without check and log hash ‖ data), truncated to 128 bits; H_0 is zero. The
hash of each record includes the entry batches before it. But only entry batches advance the log hash, and TRUNCATION
moves it back. As a result, members with the same log have the same log hash after every entry batch, and a changed byte
is detected and reported with its index.

*One batch at a time.* A batch is written only after the previous batch is durable, so a crash can damage only one batch
(any part of it may be missing, see `files.py`), and that is always the last batch. This allows recovery to distinguish
a torn batch from damage. Two rules ensure it. A sync follows each write. And after a start, the recovered log is made
durable before anything else is written. The second rule is needed because a process that was killed may have left a
complete batch in the page cache that is not on disk yet.

*Marks.* A later batch proves that everything before it was acknowledged. The last batch has no later batch, so an empty
batch with a MARK record is written when the log is opened and when it is closed.

*Full disk.* `has_room` is false when the free space and the rest of the current segment together are smaller than a
segment. If commits depend on such a member, the cluster refuses commands that need space
(`coord.core.replica.leadership.proposer`). The remaining space is then used for sessions and deletions. On a nearly
full disk, new segments are smaller. On a full disk, they come from the reserve (`reserve.py`).

*Preallocation.* Measured: an fdatasync takes 80–160 µs if the space already contains data, and 210–260 µs if the file
must grow, or if the space was reserved but never written, because the file system commits its journal. A segment's
space is therefore reserved at once, but zeros are written only 256 KiB ahead, with the same sync as the batch that
reaches the end of the earlier zeros. As a result, one sync in a hundred takes 1 ms, and a start writes at most 256 KiB
of zeros. Creating the next segment in advance was rejected: a new segment costs only one extra fsync of the directory
per 64 MiB, and an unused segment would be one more state for recovery to handle.

The zeros are written in pieces of two batches, at least 16 KiB. Linux caches one large write in one large folio, and
then visits all of its blocks for each later write to it and each sync: 5 % of the latency of a single write (measured).
"""

from collections.abc import Callable
from typing import Annotated, Final

import msgspec

from coord.core.limits import Limit
from coord.core.raft.ready import Persist
from coord.core.raft.types import HardState, Index, LogId, MemberId, Term
from coord.server.storage.files import Files
from coord.server.storage.hash_chain import EMPTY_SUMMARY, LogSummary
from coord.server.storage.log_end import LogEnd
from coord.server.storage.records import (
    BATCH_HEAD,
    FORMAT,
    SECTOR_BYTES,
    SEGMENT_DATA,
    RecordKind,
    encode_batch,
    encode_batch_head,
    encode_cut,
    encode_hard_state,
    encode_record,
    encode_value,
    padded,
    segment_name,
    segment_seed,
    set_value,
)
from coord.server.storage.recovery import Recovered, SegmentStart, truncate_torn_batch

# Size of a segment: several seconds of writes at full speed. Changing to a new segment takes a millisecond.
SEGMENT_BYTES = 64 * 1024 * 1024
ROOM_CHECK_BYTES: Final[Annotated[int, Limit(is_scaled=True, smallest=1)]] = 1024 * 1024
"""Bytes written between two checks of the free space; a check takes 2 µs."""
ZERO_AHEAD_BYTES: Final[Annotated[int, Limit(is_scaled=True, smallest=512)]] = 256 * 1024
"""See "Preallocation": 64 KiB and 1 MiB were not faster overall."""
MIN_ZEROS_BYTES: Final[Annotated[int, Limit(smallest=512)]] = 16 * 1024
"""Minimum length of one write of zeros; see "Preallocation"."""


class WalPosition(msgspec.Struct, frozen=True, gc=False):
    """State of the log at the start of a batch. If the batch begins a new segment, the SEGMENT record stores this
    state."""

    index: Index
    log_hash: bytes
    hard_state: HardState
    term: Term
    """Term of the entry before `index`."""


class Wal:
    """End of the log, to which batches are appended. Methods block. After an OSError the object must not be used."""

    def __init__(
        self,
        files: Files,
        member: MemberId,
        found: Recovered,
        segment_bytes: int = SEGMENT_BYTES,
        summary_of: Callable[[LogId], LogSummary] = lambda log_id: EMPTY_SUMMARY,
    ) -> None:
        """Continue the recovered log `found`; see `start`. `summary_of` returns the hashes of the log at a snapshot's
        position."""
        assert segment_bytes % SECTOR_BYTES == 0, "segments are whole sectors"
        self._files = files
        self._member = member
        self._segment_bytes = segment_bytes
        self.hashes = found.hashes
        """Hashes of the log."""
        self._hard_state = found.hard_state
        self._values = found.values
        self._summary_of = summary_of
        self._segments = found.segments
        """All existing segments, the oldest first."""
        self._next_batch_number = found.next_number
        self._sequence = found.sequence
        self._name = segment_name(found.sequence)
        self._seed = found.seed
        self._offset = found.offset
        self._size = found.size
        self._last_batch_offset = found.last_batch
        self._torn = found.torn
        self._zeroed_up_to = found.offset
        """The segment's space was written at least once up to this offset, possibly with zeros."""
        self._is_segment_new = False
        """Whether the name of the segment is not durable yet."""
        self.has_room = True
        """Whether the disk has at least a segment of free space; see "Full disk"."""
        self._unchecked_bytes = ROOM_CHECK_BYTES
        """Bytes written since `has_room` was computed."""

    @property
    def end(self) -> LogEnd:
        """Place after the last batch."""
        return LogEnd(self._sequence, self._next_batch_number)

    def start(self) -> None:
        """Truncate a torn batch, and make the recovered log durable; see "One batch at a time". Must be called once,
        before all other methods."""
        if self._torn is not None:
            truncate_torn_batch(self._files, self._torn)
        if self._sequence:  # 0 for a new log, which has no segment yet
            # Write the last batch again: after a failed fdatasync the kernel keeps the page, marks it as clean, and
            # never writes it. Recovery may therefore have read data that is not on disk (fsyncgate).
            batch = self._files.read(self._name, self._last_batch_offset, self._offset - self._last_batch_offset)
            self._files.write(self._name, self._last_batch_offset, batch)
            self._files.sync(self._name)
            self._files.sync_directory()
        self.mark()

    def write(self, persists: list[Persist]) -> None:
        """Write all `persists` as one batch. The batch is durable on return."""
        self._append(persists)
        self._sync()

    def _sync(self) -> None:
        """Wait until the last batch is durable."""
        if self._is_segment_new:
            self._files.sync_with_directory(self._name)
            self._is_segment_new = False
        else:
            self._files.sync(self._name)
        if self._unchecked_bytes >= ROOM_CHECK_BYTES or not self.has_room:
            self.check_room()

    @property
    def segment_number(self) -> int:
        """Number of the segment that is being written."""
        return self._sequence

    def check_room(self) -> None:
        """Update `has_room`, and refill the reserve."""
        self._files.refill_reserve()
        self._unchecked_bytes = 0
        self.has_room = self._files.free_bytes() + self._size - self._offset >= self._segment_bytes

    def _append(self, persists: list[Persist]) -> None:
        """Encode `persists` as records, update the hash chain, and write them as one batch, without a sync."""
        hashes = self.hashes
        position = self._position()
        parts: list[bytes] = []
        for persist in persists:
            if persist.hard_state is not None:
                self._hard_state = persist.hard_state
                parts.append(encode_hard_state(persist.hard_state, hashes.log_hash))

            if persist.restart_at is not None:
                start = persist.restart_at
                summary = self._summary_of(start)
                parts.append(
                    encode_cut(RecordKind.RESTART, start.index + 1, start.term, summary.log_hash, hashes.log_hash)
                )
                hashes.restart(start, summary)
            elif persist.truncate_from is not None:
                before = hashes.log_hash
                hashes.truncate(persist.truncate_from)
                parts.append(
                    encode_cut(RecordKind.TRUNCATION, persist.truncate_from, hashes.term, hashes.log_hash, before)
                )

            for batch in persist.batches:
                head, log_hash = encode_batch(batch, hashes.log_hash)
                hashes.append(batch.first, batch.count, log_hash, batch.term)
                parts.append(head)
                parts.append(batch.data)

            if persist.values:
                for key, value in persist.values.items():
                    parts.append(encode_value(key, value, hashes.log_hash))
                    set_value(self._values, key, value)

        self._write_batch(parts, position)
        hashes.hash_batches()

    def mark(self) -> None:
        """Write an empty batch, which proves that everything before it was acknowledged."""
        hashes = self.hashes
        mark = encode_record(RecordKind.MARK, b"", hashes.log_hash)[0]
        self._write_batch([mark], self._position())
        self._sync()

    def release(self, up_to: Index) -> list[str]:
        """Give up the segments whose entries all have an index of at most `up_to`. These entries must be committed.

        Return the segments' names, for `remove_segments`.
        """
        # A segment ends where the next one begins. The last segment is still being written, so it always stays.
        count = 0
        while count + 1 < len(self._segments) and self._segments[count + 1].next_index <= up_to + 1:
            count += 1

        names = [segment_name(segment.sequence) for segment in self._segments[:count]]
        if count:
            del self._segments[:count]
            self.hashes.forget(Index(self._segments[0].next_index - 1))
        return names

    def _position(self) -> WalPosition:
        hashes = self.hashes
        return WalPosition(hashes.next_index, hashes.log_hash, self._hard_state, hashes.term)

    def _write_batch(self, parts: list[bytes], position: WalPosition) -> None:
        """Write a batch with the records in `parts`, without a sync. `position` is the state of the log before these
        records."""
        length = sum(map(len, parts))
        extent = padded(BATCH_HEAD.size + length)

        # A batch that does not fit begins a new segment.
        if self._offset + extent > self._size:
            first_records = self._encode_first_records(position)
            parts = [first_records, *parts]
            length += len(first_records)
            extent = padded(BATCH_HEAD.size + length)
            # The new segment has at least twice the size of the copied values. Otherwise each small write could need
            # another segment, and copy the values again.
            self._create_segment(extent, padded(2 * len(first_records)), position)

        head = encode_batch_head(self._next_batch_number, length, position.log_hash, self._seed)
        end = self._offset + extent
        padding = bytes(extent - BATCH_HEAD.size - length)
        self._files.write(self._name, self._offset, b"".join([head, *parts, padding]))
        if end > self._zeroed_up_to:
            self._write_zeros(end, max(2 * extent, MIN_ZEROS_BYTES))

        self._offset = end
        self._next_batch_number += 1
        self._unchecked_bytes += extent

    def _write_zeros(self, start: int, piece_bytes: int) -> None:
        """Write the next zeros; see "Preallocation"."""
        self._zeroed_up_to = end = min(start + ZERO_AHEAD_BYTES, self._size)
        for offset in range(start, end, piece_bytes):
            self._files.write(self._name, offset, bytes(min(piece_bytes, end - offset)))

    def _encode_first_records(self, position: WalPosition) -> bytes:
        """Return the records that begin the next segment: the SEGMENT record, and a copy of all local values."""
        state = position.hard_state
        data = SEGMENT_DATA.pack(
            FORMAT, self._member, self._sequence + 1, state.term, state.voted_for or 0, position.term
        )
        head, _ = encode_record(RecordKind.SEGMENT, data, position.log_hash, first=position.index)
        return b"".join([head, data, *(encode_value(*item, position.log_hash) for item in self._values.items())])

    def _create_segment(self, needed: int, preferred: int, position: WalPosition) -> None:
        """Create the next segment. It has the usual size, or `preferred` bytes if that is more, but at most half of the
        disk's free space. In any case it has the `needed` bytes for its first batch."""
        self._sequence += 1
        self._segments.append(SegmentStart(self._sequence, position.index))
        self._name = segment_name(self._sequence)
        self._seed = segment_seed(self._sequence, position.log_hash)

        half_of_free = self._files.free_bytes() // 2 // SECTOR_BYTES * SECTOR_BYTES
        size = min(max(self._segment_bytes, preferred), half_of_free)
        self._size = self._files.create_fitting(self._name, max(size, needed), needed)
        self._offset = self._zeroed_up_to = 0
        self._is_segment_new = True
        self._unchecked_bytes = ROOM_CHECK_BYTES  # the creation may have revealed a quota


def remove_segments(files: Files, names: list[str]) -> None:
    """Remove released segments, the oldest first. Another thread may write to the log meanwhile."""
    for name in names:
        files.remove(name)
        # One by one: after a crash, the remaining segments must be the end of the log, without a gap.
        files.sync_directory()
