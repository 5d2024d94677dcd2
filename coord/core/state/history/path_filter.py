"""A Bloom filter that says which subtrees a file of the history may have changes of.

The filter has one bit for the path of each change, and one for each ancestor of that path. The filters of all files are
in memory, so a query reads few files that do not have its subtree. One hash function is enough for that, and is cheap
for the writes.

A client can tell which files its query has skipped, so it can probe each bit. The hash therefore has a secret key, with
which the filter begins. Otherwise the bits of a few files would let the client search for hidden names offline.
"""

from collections.abc import Iterable
from hashlib import blake2s
from typing import Final

from coord.core.state.znodes.znode import ROOT

BITS_PER_PATH: Final = 8
"""With this size, a query reads one in eight of the files that it does not need."""

MIN_BYTES: Final = 64

SECRET_BYTES: Final = 16

MAX_PATH_LENGTH: Final = 256
"""Length to which paths are cut. The total length of a path's ancestors grows with the square of its depth."""

MAX_KEYS: Final = 16_384
"""Number of paths and ancestors in one filter: 16 KiB, and about 40 ms. A file with more is always read."""

_ALL: Final = b"\xff"


def build_filter(paths: Iterable[str], secret: bytes) -> bytes:
    """Return the filter for changes at `paths`.

    `secret` has `SECRET_BYTES` random bytes. It differs between files, which often have the same paths, and would
    otherwise have the same false positives.
    """
    # Collect the paths and all their ancestors, one level at a time.
    keys: set[str] = set()
    level = {path[:MAX_PATH_LENGTH] for path in set(paths)}
    while level:
        keys |= level
        if len(keys) > MAX_KEYS:
            return secret + _ALL
        level = {key.rpartition("/")[0] for key in level} - keys

    bits = bytearray(max(len(keys) * BITS_PER_PATH // 8, MIN_BYTES))
    for key in keys:
        number = _hash_to_bit(key, secret, len(bits))
        bits[number >> 3] |= 1 << (number & 7)
    return secret + bits


def may_have(path_filter: bytes, root: str) -> bool:
    """Return False only if the filter's changes include none at `root` or below it.

    >>> path_filter = build_filter(["/locks/invoices/lock-0000000001"], bytes(SECRET_BYTES))
    >>> [may_have(path_filter, root) for root in ("/", "/locks/invoices", "/locks/mail")]
    [True, True, False]
    """
    key = "" if root == ROOT else root[:MAX_PATH_LENGTH]
    number = _hash_to_bit(key, path_filter[:SECRET_BYTES], len(path_filter) - SECRET_BYTES)
    return bool(path_filter[SECRET_BYTES + (number >> 3)] & 1 << (number & 7))


def _hash_to_bit(key: str, secret: bytes, length: int) -> int:
    """Return the number of a key's bit among `length` bytes."""
    return int.from_bytes(blake2s(secret + key.encode()).digest()) % (8 * length)
