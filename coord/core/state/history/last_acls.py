"""The ACLs with which znodes were deleted.

The present ACL of a znode also protects its past. Without this index, deleting a znode that was closed after a mistake
would publish its past again. The index needs only the znodes whose ACL was ever replaced, and is not public: each
recorded change has the ACL of its own time.
"""

from collections import deque
from collections.abc import Iterable
from hashlib import blake2b
from typing import Annotated, Final, NamedTuple

from sortedcontainers import SortedList

from coord.core.limits import Limit
from coord.core.state.znodes.acl import Acl, count_acl_memory
from coord_protocol.extensions.history import DROPPED_ACL

MAX_LAST_ACL_BYTES: Final[Annotated[int, Limit(smallest=1)]] = 32 * 1024 * 1024
"""Memory limit for the entries: about 50,000 deleted znodes whose ACLs were replaced."""

MAX_SHORT_ACL_BYTES: Final = 2048
"""Memory of an ACL with about seven entries. Longer ACLs may fill only a quarter of the limit."""

_ENTRY_BYTES: Final = 250
"""Memory of an entry in bytes, without its ACL."""


def hash_path(path: str) -> bytes:
    """Return the digest that stands for a path. Long paths would fill the index with a few deletions."""
    return blake2b(path.encode(), digest_size=16).digest()


class LastAcl(NamedTuple):
    """The ACL of the znode that the transaction `zxid` has deleted."""

    key: bytes
    """Digest of the znode's path (`hash_path`)."""
    zxid: int
    acl: Acl

    @property
    def memory(self) -> int:
        return _ENTRY_BYTES + count_acl_memory(self.acl)


class LastAcls:
    """The entries of all deletions in the history."""

    def __init__(self) -> None:
        self._by_age: deque[LastAcl] = deque()
        self._by_path: SortedList[tuple[bytes, int] | LastAcl] = SortedList()
        self.memory = 0
        """Memory of all entries in bytes."""

    @property
    def is_over_limit(self) -> bool:
        return self.memory > MAX_LAST_ACL_BYTES

    def add_newest(self, entry: LastAcl) -> LastAcl:
        """Add an entry, and return it as it is kept. A long ACL is dropped if it would take the room of short ACLs."""
        if count_acl_memory(entry.acl) > MAX_SHORT_ACL_BYTES and self.memory + entry.memory > MAX_LAST_ACL_BYTES // 4:
            entry = entry._replace(acl=DROPPED_ACL)
        self._by_age.append(entry)
        self._index(entry)
        return entry

    def add_oldest(self, entries: Iterable[LastAcl]) -> None:
        """Add the entries of a file, which precedes all other entries."""
        for entry in reversed([*entries]):
            self._by_age.appendleft(entry)
            self._index(entry)

    def forget_until(self, zxid: int) -> None:
        """Remove the entries up to `zxid`."""
        while self._by_age and self._by_age[0].zxid <= zxid:
            entry = self._by_age.popleft()
            self._by_path.remove(entry)
            self.memory -= entry.memory

    def find(self, path: str, zxid: int) -> Acl | None:
        """Return the ACL of the first entry for `path` from `zxid` on, or None."""
        if not self._by_age:
            return None
        key = hash_path(path)
        entry = next(self._by_path.irange((key, zxid)), None)
        return entry.acl if isinstance(entry, LastAcl) and entry.key == key else None

    def _index(self, entry: LastAcl) -> None:
        self._by_path.add(entry)
        self.memory += entry.memory
