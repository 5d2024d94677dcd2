"""The keys whose registrations have ended, which a late write must not bring back as permanent records. No I/O."""

from array import array
from bisect import bisect_left
from hashlib import blake2b


class EndedKeys:
    """A set that forgets no key, because a task or thread may write any time after the block of `register`.

    A program may register a new key for each of its jobs, so a key is stored as a digest of 8 bytes. A `set` of UUIDs
    would take 15 times the memory. Among a million keys, another key is mistaken for one of them once in 10**13 times.

    >>> keys = EndedKeys()
    >>> keys.add("web-1")
    >>> "web-1" in keys, "web-2" in keys
    (True, False)
    """

    def __init__(self) -> None:
        self._sorted_digests = array("Q")

    def __len__(self) -> int:
        return len(self._sorted_digests)

    def __contains__(self, key: str) -> bool:
        digest = _digest(key)
        index = bisect_left(self._sorted_digests, digest)
        return index < len(self) and self._sorted_digests[index] == digest

    def add(self, key: str) -> None:
        if key not in self:
            digest = _digest(key)
            self._sorted_digests.insert(bisect_left(self._sorted_digests, digest), digest)


def _digest(key: str) -> int:
    return int.from_bytes(blake2b(key.encode(errors="surrogatepass"), digest_size=8).digest())
