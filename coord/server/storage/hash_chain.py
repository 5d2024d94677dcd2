"""Hashes of the log: the hash chain, with its value before every entry batch, and the Merkle tree over the entry
batches.

Only entry batches change the log hash, so two members with the same log have the same log hash after every entry batch,
whatever else they have written to disk. Truncating the log restores an earlier log hash. For this, the log hash and the
term before each entry batch are kept: 32 bytes each, compared with kilobytes for the entry batch itself in Raft's log.

The Merkle tree proves to clients that the log was only appended to (`coord.core.proofs`). Its leaves are derived
from the log hash, so it costs two hashes of a few bytes for each entry batch.
"""

from array import array
from bisect import bisect_left, bisect_right
from hashlib import sha256

import msgspec

from coord.core.proofs import leaf_hash
from coord.core.raft.types import BEGINNING, Index, LogId, Term
from coord.server.storage.merkle import MerkleTree
from coord.server.storage.records import EMPTY_LOG_HASH, LOG_HASH_BYTES
from coord_protocol.extensions.operators import LogProof


class LogSummary(msgspec.Struct, frozen=True, gc=False):
    """Hashes of the whole log up to a log position. They are stored with the snapshot of that position."""

    log_hash: bytes
    """Log hash at that position. All later log hashes depend on it."""

    batches: int = 0
    """Number of entry batches in the cluster's log up to that position."""

    peaks: bytes = b""
    """Peaks of the Merkle tree over these entry batches, concatenated (`coord.server.storage.merkle`)."""


EMPTY_SUMMARY = LogSummary(EMPTY_LOG_HASH)
"""Summary of an empty log."""


class HashChain:
    """Sequence of the log's entry batches, represented by their hashes, from `start` on."""

    __slots__ = ("_firsts", "_hashes", "_leaf_offset", "_terms", "_tree", "log_hash", "next_index", "start", "term")

    def __init__(self) -> None:
        self._tree = MerkleTree(self._leaf_hash)
        self.restart(BEGINNING, EMPTY_SUMMARY)

    def restart(self, start: LogId, summary: LogSummary) -> None:
        """Remove all entry batches. The log continues after `start`, whose summary is given."""
        self.start = start
        self.next_index = Index(start.index + 1)
        self.term = start.term
        """Term of the last entry."""
        self.log_hash = summary.log_hash
        """Hash of everything before `next_index`."""
        self._leaf_offset = summary.batches
        """Number of entry batches before `start`. Adding it to a position in the arrays gives the batch's leaf
        number."""
        self._tree.restart(summary.batches, summary.peaks)
        self._firsts = array("Q")
        self._terms = array("Q")
        self._hashes = bytearray()
        """For each entry batch: `_firsts` has its first index, `_terms` the term before the batch, and `_hashes` the
        log hash before the batch (`LOG_HASH_BYTES` each)."""

    def append(self, first: Index, count: int, log_hash: bytes, term: Term) -> None:
        """Add the entry batch that starts at `first`. `log_hash` includes it."""
        assert first == self.next_index, f"entry batch {first} does not follow index {self.next_index - 1}"
        assert count > 0, "an entry batch has entries"
        self._firsts.append(first)
        self._terms.append(self.term)
        self._hashes += self.log_hash
        self.next_index = Index(first + count)
        self.term = term
        self.log_hash = log_hash

    def truncate(self, first: Index) -> None:
        """Remove all entry batches that start at `first` or later."""
        kept = bisect_left(self._firsts, first)
        if kept < len(self._firsts):
            self.next_index = Index(self._firsts[kept])
            self.log_hash = self._hash_before(kept)
            self.term = Term(self._terms[kept])
            del self._firsts[kept:]
            del self._terms[kept:]
            del self._hashes[kept * LOG_HASH_BYTES :]
            self._tree.truncate(self._leaf_offset + kept)

    def forget(self, up_to: Index) -> None:
        """Remove the entry batches that end at `up_to` or earlier."""
        count = self._find_position(up_to + 1)
        if not count:
            return

        if count == len(self._firsts):
            self.start = LogId(Index(self.next_index - 1), self.term)
        else:
            self.start = LogId(Index(self._firsts[count] - 1), Term(self._terms[count]))

        # The tree goes first, because it computes its peaks from the batches that are about to be removed.
        if self._leaf_offset + count > self._tree.start:
            self._tree.forget(self._leaf_offset + count)
        self._leaf_offset += count
        del self._firsts[:count]
        del self._terms[:count]
        del self._hashes[: count * LOG_HASH_BYTES]

    def hash_at(self, log_id: LogId) -> bytes | None:
        """Return the log hash at `log_id`, or None if no entry batch ends there."""
        position = self._position_after(log_id)
        return None if position is None else self._hash_before(position)

    # -- Merkle tree

    def anchor(self, log_id: LogId, summary: LogSummary) -> None:
        """Assign leaf numbers to the entry batches after a start of the server, when the beginning of the log is
        deleted. `summary` comes from a snapshot at `log_id`, which must be a position in the log."""
        position = self._position_after(log_id)
        assert position is not None, "the log contains the snapshot's position"
        self._leaf_offset = summary.batches - position
        self._tree.restart(summary.batches, summary.peaks)
        self.hash_batches()

    def hash_batches(self) -> None:
        """Add the new entry batches to the Merkle tree. Call this after each write, so that no call takes long."""
        self._tree.grow(self._leaf_offset + len(self._firsts))

    def summary_at(self, log_id: LogId) -> LogSummary | None:
        """Return the summary of the log up to `log_id`, or None if no entry batch ends there."""
        position = self._position_after(log_id)
        if position is None:
            return None
        batches = self._leaf_offset + position
        return LogSummary(self._hash_before(position), batches, self._tree.peaks(batches))

    def prove(self, committed: Index, old_size: int) -> LogProof | Index:
        """Answer a `ProveRequest` for the log up to the committed index. If a proof needs entry batches that are
        deleted, return the last deleted index instead."""
        tree = self._tree
        size = self._leaf_offset + self._find_position(committed + 1)
        last = self._index_before(size)
        if 0 < old_size < tree.start:
            return self._index_before(tree.start)

        # Prove that the log extends the tree of `old_size` leaves that the client saw earlier, if any.
        consistency = tree.consistency(old_size, size) if 0 < old_size <= size else []
        return LogProof(last, size, tree.root(size), b"".join(consistency))

    def _leaf_hash(self, number: int) -> bytes:
        """Return the hash of the leaf with this number."""
        position = number - self._leaf_offset

        # The arrays hold the term and the log hash *before* each batch, so this batch's own are at the next position.
        is_last = position + 1 == len(self._firsts)
        term = self.term if is_last else self._terms[position + 1]
        digest = sha256(self._hash_before(position + 1)).digest()
        return leaf_hash(self._firsts[position], self._index_before(number + 1), term, digest)

    # -- positions in the arrays

    def _index_before(self, number: int) -> Index:
        """Return the last index before the entry batch with this leaf number. The number may also belong to the next
        batch that will be written."""
        position = number - self._leaf_offset
        return Index((self.next_index if position == len(self._firsts) else self._firsts[position]) - 1)

    def _find_position(self, index: int) -> int:
        """Return the position of the entry batch that contains the index, or would contain it."""
        return len(self._firsts) if index >= self.next_index else max(0, bisect_right(self._firsts, index) - 1)

    def _position_after(self, log_id: LogId) -> int | None:
        """Return the array position of the entry batch that follows `log_id`, or the arrays' length at the end of the
        log. Returns None if no entry batch ends at `log_id`."""
        next_index = log_id.index + 1
        position = bisect_left(self._firsts, next_index)
        if position == len(self._firsts):
            return position if log_id.term == self.term and next_index == self.next_index else None
        return position if self._firsts[position] == next_index and self._terms[position] == log_id.term else None

    def _hash_before(self, position: int) -> bytes:
        if position == len(self._firsts):
            return self.log_hash
        return bytes(self._hashes[position * LOG_HASH_BYTES : (position + 1) * LOG_HASH_BYTES])
