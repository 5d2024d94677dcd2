"""Merkle tree over the log's entry batches: its hashes, and the verification of proofs.

The tree is that of RFC 6962, section 2.1, and the verification follows RFC 9162, section 2.1. Its leaves are the entry
batches that the cluster has committed, in the order of the log. `LogHead` identifies such a tree: two logs with the
same head have the same batches.

A leaf contains no data of clients, but a hash of the log's hash chain up to this batch. The value of the hash chain
stays secret: a client that knows it could test guesses about the data of other clients.
"""

import hashlib
from collections.abc import Sequence
from struct import Struct
from typing import Final, NamedTuple

HASH_BYTES: Final = 32
_LEAF: Final = Struct(">QQQ32s")
_PARTS: Final = 3


class LogHead(NamedTuple):
    """Identifies everything that the cluster had committed up to a zxid. `str` and `parse` convert it to and from text.

    >>> LogHead.parse(f"4711:320:{'5e' * 32}").zxid
    4711
    """

    zxid: int
    """Zxid of the last entry."""

    size: int
    """Number of entry batches."""

    hash: bytes
    """Root of the Merkle tree over these entry batches; 32 bytes."""

    def __str__(self) -> str:
        """Return the text that `parse` reads: `zxid:size:hash`."""
        return f"{self.zxid}:{self.size}:{self.hash.hex()}"

    @classmethod
    def parse(cls, text: str) -> LogHead:
        """Read a head from its text. Raises `ValueError`.

        `text` is the result of `str(head)`.
        """
        parts = text.strip().split(":")
        try:
            zxid = int(parts[0])
            size = int(parts[1])
            root = bytes.fromhex(parts[2])
        except ValueError, IndexError:
            zxid = size = 0
            root = b""
        if len(parts) != _PARTS or len(root) != HASH_BYTES or not 0 < size <= zxid < 1 << 63:
            raise ValueError(f"{text[:120]!r} is not a head of the log: expected ZXID:SIZE:HASH")
        return cls(zxid, size, root)


def leaf_hash(first: int, last: int, term: int, digest: bytes) -> bytes:
    """Return the hash of the leaf for the entry batch with the zxids `first` to `last`.

    `digest` is the SHA-256 of the log's hash chain up to and including this batch.
    """
    return hashlib.sha256(b"\0" + _LEAF.pack(first, last, term, digest)).digest()


def node_hash(left: bytes, right: bytes) -> bytes:
    """Return the hash of an inner node from the hashes of its children."""
    return hashlib.sha256(b"\1" + left + right).digest()


def is_extension(old_size: int, old_root: bytes, size: int, root: bytes, path: Sequence[bytes]) -> bool:
    """Return whether `path` proves that the tree with this size and root begins with all leaves of the older tree (RFC
    9162, 2.1.4.2)."""
    if old_size == size:
        return not path and old_root == root
    if not 0 < old_size < size:
        return False

    hashes = list(path)
    if not old_size & (old_size - 1):  # the old tree is complete, so its root is a node of the new tree
        hashes.insert(0, old_root)
    if not hashes:
        return False

    # Climb from the old tree's last leaf to the root of the largest complete subtree that ends there.
    node = old_size - 1
    last = size - 1
    while node & 1:
        node >>= 1
        last >>= 1

    # Compute both roots. Only left siblings belong to the old tree.
    old_computed = computed = hashes[0]
    for sibling in hashes[1:]:
        if not last:
            return False
        if node & 1 or node == last:
            old_computed = node_hash(sibling, old_computed)
            computed = node_hash(sibling, computed)
            while node and not node & 1:
                node >>= 1
                last >>= 1
        else:
            computed = node_hash(computed, sibling)
        node >>= 1
        last >>= 1
    return not last and (old_computed, computed) == (old_root, root)
