"""Merkle tree over the log's entry batches (`coord.core.proofs`), which proves to clients that the log was only
appended to.

A *node* is a complete subtree: its level, and its position among the nodes of the level. Level 0 are the leaves. Nodes
from level `KEPT_LEVEL` on are kept in memory, about 20 bytes for each leaf. Lower nodes are computed from the leaves
when they are needed.

Leaves before `start` were deleted with the log. Proofs about later leaves need only the *peaks* before `start`: the
largest nodes that together contain the deleted leaves. There is one peak for each 1 bit in the binary representation of
`start`.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from coord.core.proofs import HASH_BYTES, node_hash

KEPT_LEVEL: Final = 5
KEPT_LEAVES: Final = 1 << KEPT_LEVEL


class _Node(NamedTuple):
    """Coordinates of a node."""

    level: int
    position: int

    @property
    def end(self) -> int:
        """Number of the first leaf after this node's leaves."""
        return (self.position + 1) << self.level


class MerkleTree:
    """Merkle tree whose leaf hashes are returned by `leaf_hash`, for numbers from `start` on."""

    __slots__ = ("_hashed_leaves", "_leaf_hash", "_nodes", "start")

    def __init__(self, leaf_hash: Callable[[int], bytes]) -> None:
        self._leaf_hash = leaf_hash
        self.restart(0, b"")

    def restart(self, start: int, peaks: bytes) -> None:
        """Continue after `start` leaves with these peaks, the largest first."""
        assert len(peaks) == HASH_BYTES * start.bit_count(), "there is one peak for each 1 bit of `start`"
        self.start = start
        self._hashed_leaves = start - start % KEPT_LEAVES
        """Number of leaves whose nodes were computed."""
        self._nodes = {peak: peaks[i * HASH_BYTES : (i + 1) * HASH_BYTES] for i, peak in enumerate(_peaks(start))}
        """Hashes of the peaks before `start`, and of the computed nodes from `KEPT_LEVEL` on."""

    def peaks(self, size: int) -> bytes:
        """Return the peaks of the tree with `size` leaves, concatenated."""
        return b"".join([self._get_or_compute_hash(*peak) for peak in _peaks(size)])

    def grow(self, size: int) -> None:
        """Compute the nodes over the leaves before number `size`. Regular calls distribute the work."""
        while self._hashed_leaves + KEPT_LEAVES <= size:
            self._hashed_leaves += KEPT_LEAVES

            # Compute the largest node that ends here. Its level is the number of trailing zero bits.
            level = (self._hashed_leaves & -self._hashed_leaves).bit_length() - 1
            self._get_or_compute_hash(level, (self._hashed_leaves >> level) - 1)

    def truncate(self, size: int) -> None:
        """Remove the leaves from number `size` on."""
        self._hashed_leaves = min(self._hashed_leaves, size - size % KEPT_LEAVES)
        self._nodes = {node: hash_ for node, hash_ in self._nodes.items() if node.end <= size}

    def forget(self, before: int) -> None:
        """Drop the leaves before number `before`, and keep only their peaks."""
        peaks = self.peaks(before)
        later = {node: hash_ for node, hash_ in self._nodes.items() if node.end > before}
        grown = self._hashed_leaves
        self.restart(before, peaks)
        self._nodes |= later
        self._hashed_leaves = max(self._hashed_leaves, grown)

    def root(self, size: int) -> bytes:
        """Return the root hash of the tree with the first `size` leaves."""
        return self._range_hash(0, size)

    def consistency(self, old: int, size: int) -> list[bytes]:
        """Return the proof that the tree with `size` leaves begins with all `old` leaves (RFC 6962, 2.1.2)."""
        assert max(self.start, 1) <= old <= size, "the leaves after the old tree are not deleted"

        # Descend to the subtree that ends where the old tree ends, and collect each sibling.
        first = 0
        end = size
        path = []
        while old != end:
            middle = first + _left_size(end - first)
            if old <= middle:
                path.append(self._range_hash(middle, end))
                end = middle
            else:
                path.append(self._range_hash(first, middle))
                first = middle
        if first:  # otherwise the verifier knows this hash: it is the old root
            path.append(self._range_hash(first, end))
        return path[::-1]

    def _range_hash(self, first: int, end: int) -> bytes:
        """Return the hash of the subtree with these leaves."""
        length = end - first
        if not length & (length - 1):  # a power of two, so the leaves form one node
            level = length.bit_length() - 1
            return self._get_or_compute_hash(level, first >> level)
        middle = first + _left_size(length)
        return node_hash(self._range_hash(first, middle), self._range_hash(middle, end))

    def _get_or_compute_hash(self, level: int, position: int) -> bytes:
        """Return a node's hash. Hashes from `KEPT_LEVEL` on are cached."""
        node = self._nodes.get(_Node(level, position))
        if node is None:
            first = position << level
            if level <= KEPT_LEVEL and first >= self.start:
                node = self._hash_from_leaves(first, first + (1 << level))
            else:
                node = node_hash(
                    self._get_or_compute_hash(level - 1, 2 * position),
                    self._get_or_compute_hash(level - 1, 2 * position + 1),
                )
            if level >= KEPT_LEVEL:
                self._nodes[_Node(level, position)] = node
        return node

    def _hash_from_leaves(self, first: int, end: int) -> bytes:
        """Return the hash of a node, computed from its leaves."""
        hashes = list(map(self._leaf_hash, range(first, end)))
        while len(hashes) > 1:
            hashes = list(map(node_hash, hashes[::2], hashes[1::2], strict=False))
        return hashes[0]


def _left_size(length: int) -> int:
    """Return the number of leaves in a tree's left subtree: the largest power of two below `length`."""
    return 1 << ((length - 1).bit_length() - 1)


def _peaks(size: int) -> list[_Node]:
    """Return the peaks of a tree with `size` leaves, the largest first."""
    return [_Node(level, (size >> level) - 1) for level in reversed(range(size.bit_length())) if size >> level & 1]
