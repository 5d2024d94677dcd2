"""A Bloom filter that says which subtrees a file of the history may have changes of.

The filter has one bit for the path of each change, and one for each ancestor of that path. The filters of all files are
in memory, so a query reads few files that do not have its subtree. One hash function is enough for that, and is cheap
for the writes.
"""

from collections.abc import Iterable
from typing import Final
from zlib import crc32

from coord.core.state.tree import ROOT

BITS_PER_PATH: Final = 8
"""With this size, a query reads one in eight of the files that it does not need."""

MIN_BYTES: Final = 64

MAX_PATH_LENGTH: Final = 256
"""Length to which paths are cut. The total length of a path's ancestors grows with the square of its depth."""

MAX_KEYS: Final = 16_384
"""Number of paths and ancestors in one filter: 16 KiB, and about 30 ms. A file with more is always read."""

_ALL: Final = b"\xff"


def filter_of(paths: Iterable[str], salt: int) -> bytes:
    """Return the filter for changes at `paths`.

    `salt` differs between files. Many files have the same paths, and would otherwise have the same false positives.
    """
    keys: set[str] = set()
    level = {path[:MAX_PATH_LENGTH] for path in set(paths)}
    while level:
        keys |= level
        if len(keys) > MAX_KEYS:
            return _ALL
        level = {key.rpartition("/")[0] for key in level} - keys
    bits = bytearray(max(len(keys) * BITS_PER_PATH // 8, MIN_BYTES))
    modulus = _modulus(len(bits))
    for key in keys:
        number = crc32(key.encode(), salt) % modulus
        bits[number >> 3] |= 1 << (number & 7)
    return bytes(bits)


def may_have(path_filter: bytes, salt: int, root: str) -> bool:
    """Return False only if the filter's changes include none at `root` or below it.

    >>> path_filter = filter_of(["/locks/invoices/lock-0000000001"], salt=7)
    >>> [may_have(path_filter, 7, root) for root in ("/", "/locks/invoices", "/locks/mail")]
    [True, True, False]
    """
    key = "" if root == ROOT else root[:MAX_PATH_LENGTH]
    number = crc32(key.encode(), salt) % _modulus(len(path_filter))
    return bool(path_filter[number >> 3] & 1 << (number & 7))


def _modulus(length: int) -> int:
    """Return the number of used bits. It is odd: CRC-32 is linear, so the salt would not matter with a power of two."""
    return 8 * length - 1
