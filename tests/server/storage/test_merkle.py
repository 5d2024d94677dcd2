"""Merkle tree of the log. pymerkle computes the same tree independently."""

from hashlib import sha256
from itertools import pairwise

import pytest
from pymerkle import InmemoryTree

from coord.core.proofs import is_extension, leaf_hash
from coord.server.storage.merkle import KEPT_LEAVES, MerkleTree

SIZE = 2 * KEPT_LEAVES + 9
BATCHES = [(3 * number + 1, 3 * number + 3, 1, sha256(b"%d" % number).digest()) for number in range(SIZE)]
LEAVES = [leaf_hash(*batch) for batch in BATCHES]

# Leaves and proofs that certificate-transparency and transparency-dev/merkle publish for the tests of implementations.
PUBLISHED_LEAVES = ["", "00", "10", "2021", "3031", "40414243", "5051525354555657", "606162636465666768696a6b6c6d6e6f"]
PUBLISHED_CONSISTENCY = {
    (1, 8): [
        "96a296d224f285c67bee93c30f8a309157f0daa35dc5b87e410b78630a09cfc7",
        "5f083f0a1a33ca076a95279832580db3e0ef4584bdff1f54c8a360f50de3031e",
        "6b47aaf29ee3c2af9af889bc1fb9254dabd31177f16232dd6aab035ca39bf6e4",
    ],
    (6, 8): [
        "0ebc5d3437fbe2db158b9f126a1d118e308181031d0a949f8dededebc558ef6a",
        "ca854ea128ed050b41b35ffc1b87b8eb2bde461e9e3b5596ece6b9d5975a0ae0",
        "d37ee418976dd95753c1c73862b9398fa2a2cf9b4ff0fdfe8b30cd95209614b7",
    ],
    (2, 5): [
        "5f083f0a1a33ca076a95279832580db3e0ef4584bdff1f54c8a360f50de3031e",
        "bc1a0643b12e4d2d7c77918f44e0f4f79a838b6cf9ec5b5c283e1f4d88599e6b",
    ],
}


def tree_from(start: int) -> MerkleTree:
    """The tree after the leaves before `start` were deleted."""

    def leaf(number: int) -> bytes:
        assert number >= tree.start, "this leaf is deleted"
        return LEAVES[number]

    tree = MerkleTree(leaf)
    for before in range(0, start + 1, 7):
        tree.grow(min(SIZE, before + 20))
        tree.forget(before)
    tree.forget(start)
    return tree


@pytest.fixture(scope="module")
def independent() -> InmemoryTree:
    tree = InmemoryTree(algorithm="sha256")
    for batch in BATCHES:
        tree.append_entry(batch[0].to_bytes(8) + batch[1].to_bytes(8) + batch[2].to_bytes(8) + batch[3])
    return tree


@pytest.mark.ci
@pytest.mark.parametrize("start", [0, 1, 31, 32, 33, 50, 64, 70])
def test_every_proof_leads_to_the_roots_of_an_independent_library(start: int, independent: InmemoryTree) -> None:
    tree = tree_from(start)
    for size in range(max(start, 1), SIZE + 1):
        root = independent.get_root(size)
        assert tree.root(size) == root
        for old in range(max(start, 1), size + 1):
            old_root = independent.get_root(old)
            assert is_extension(old, old_root, size, root, tree.consistency(old, size))


def test_consistency_proofs_are_the_published_ones() -> None:
    tree = MerkleTree(lambda number: sha256(b"\0" + bytes.fromhex(PUBLISHED_LEAVES[number])).digest())
    for (old, size), published in PUBLISHED_CONSISTENCY.items():
        assert [node.hex() for node in tree.consistency(old, size)] == published


def test_any_change_refutes_a_proof() -> None:
    tree = tree_from(0)
    other = bytes(32)
    for old, size in [(1, 2), (4, 8), (5, 13), (33, 64), (32, SIZE), (70, SIZE)]:
        path, old_root, root = tree.consistency(old, size), tree.root(old), tree.root(size)
        assert is_extension(old, old_root, size, root, path)
        for position in range(len(path)):
            assert not is_extension(old, old_root, size, root, [*path[:position], other, *path[position + 1 :]])
            assert not is_extension(old, old_root, size, root, path[:position] + path[position + 1 :])
        assert not is_extension(old, other, size, root, path)
        assert not is_extension(old, old_root, size, other, path)
        assert not is_extension(old, old_root, size, root, [*path, other])
        assert not is_extension(old - 1, old_root, size, root, path)
        assert not is_extension(size, root, old, old_root, path)
        assert not is_extension(old, old_root, old, other, [])


def test_removed_leaves_leave_no_trace() -> None:
    leaves = list(LEAVES)
    tree = MerkleTree(leaves.__getitem__)
    tree.grow(SIZE)
    for size, next_size in pairwise([SIZE, 64, 63, 40, 32, 5]):
        assert tree.root(size) == MerkleTree(leaves.__getitem__).root(size)
        tree.truncate(next_size)
        leaves[next_size:] = [sha256(leaf).digest() for leaf in leaves[next_size:]]
        tree.grow(SIZE)
        assert tree.root(SIZE) == MerkleTree(leaves.__getitem__).root(SIZE)


def test_growth_computes_each_node_once() -> None:
    """Otherwise a proof after many writes would stop the disk thread."""
    asked = []

    def leaf(number: int) -> bytes:
        asked.append(number)
        return LEAVES[number % SIZE]

    tree = MerkleTree(leaf)
    for size in range(10_000):
        tree.grow(size)
    assert len(asked) == 10_000 // KEPT_LEAVES * KEPT_LEAVES
    asked.clear()
    tree.consistency(4321, 9999)
    assert len(asked) <= 4 * KEPT_LEAVES
