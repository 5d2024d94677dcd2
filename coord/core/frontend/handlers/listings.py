"""Encoded answers to getChildren, shared by all clients that ask for the same znode.

After a change, all clients that watch a znode list it at once. Encoding 300,000 names takes 75 ms, which is too long
for each change, and too long for one turn. The names are therefore kept encoded in chunks, and only the chunks that
have changed are encoded again: `_update_chunks` has an example. That takes 5 ms, or 20 ms if the names are not in the
CPU cache.

A *pass* brings the chunks up to date with one copy of the children's paths, and may take several turns. If the children
have changed meanwhile, another pass follows. Frequent changes could therefore starve a request. To prevent that, the
request may encode more names per turn after each pass, until a whole pass fits into one turn.
"""

from collections.abc import Iterable, Sequence
from struct import Struct
from sys import getsizeof
from typing import Annotated, Final, NamedTuple
from weakref import WeakValueDictionary

from coord.core.limits import Limit
from coord.core.state.znodes.znode import ROOT, Znode
from coord_protocol.jute import encode_texts

MAX_CACHED_BYTES: Final[Annotated[int, Limit(is_scaled=True, smallest=100)]] = 64 * 1024 * 1024
"""Memory limit for all cached listings in bytes."""

MIN_CACHED_CHILDREN: Final[Annotated[int, Limit(smallest=1)]] = 1000
"""Listings with fewer children are not cached: encoding them takes 0.2 ms at most."""

CHUNK: Final[Annotated[int, Limit(smallest=1)]] = 1000
"""Number of children in a chunk."""

MAX_ENCODED: Final[Annotated[int, Limit(smallest=2)]] = 10_000
"""Number of names that a request encodes in one step of its first pass: two or three milliseconds of work."""

_PATH_BYTES: Final = 8  # size of the reference to a path in a chunk's tuple

_LENGTH: Final = Struct(">i")
_NO_NAMES: Final = _LENGTH.pack(0)

_State = tuple[int, int, int]
"""A znode's `pzxid`, `creates` and `child_count`. This value changes with every change of the znode's children."""


class _Chunk(NamedTuple):
    paths: tuple[str, ...]
    names: bytes
    """Encoded names of the children."""
    size: int
    """Memory in bytes. The names count twice, because `Listing.encoded` keeps a joined copy. The paths count too,
    because the chunk keeps them in memory after their znodes are deleted."""


class Listing:
    """Encoded names of one znode's children. Updated by `Listings`."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.chunks: list[_Chunk] = []
        self.state: _State | None = None
        """The state of the znode that `chunks` reflects; None before the first pass and during a pass."""
        self._current_pass: tuple[_State, list[str]] | None = None
        """State of the znode and paths of its children at the start of the current pass; None if no pass is in
        progress."""
        self.passes = 0
        """Number of passes that have ended."""
        self._encoded = b""
        """Cached result of `encoded`; empty after a change."""

    def encoded(self) -> bytes:
        """Return the names as a vector of strings, in no particular order."""
        assert self.state is not None, "only a complete listing is encoded"
        if not self._encoded:
            count = sum(len(chunk.paths) for chunk in self.chunks)
            self._encoded = b"".join([_LENGTH.pack(count), *(chunk.names for chunk in self.chunks)])
        return self._encoded

    @property
    def size(self) -> int:
        """Memory in bytes of a complete listing."""
        return sum(chunk.size for chunk in self.chunks)

    def catch_up(self, znode: Znode, limit: int) -> bool:
        """Bring the listing up to date with the children of `znode`, encoding about `limit` names. Return whether the
        listing is complete."""
        state = znode.pzxid, znode.creates, znode.child_count
        if state == self.state:
            return True

        self.state = None
        self._encoded = b""
        if self._current_pass is None:
            # The paths are copied once per pass, because a copy in each step would take quadratic time.
            self._current_pass = state, list(znode.children or ())
        state_at_copy, paths = self._current_pass
        if not _update_chunks(self.chunks, self.path, paths, CHUNK, limit):
            return False

        self.state = state_at_copy
        self._current_pass = None
        self.passes += 1
        return state_at_copy == state


class Listings:
    """Listings of znodes with many children."""

    def __init__(self) -> None:
        self._all = WeakValueDictionary[str, Listing]()
        """All listings in use, by path. Requests for the same znode share one listing, even if it is no longer
        cached."""
        self._cached: dict[str, tuple[Listing, int]] = {}
        """Listings and their sizes by path, the least recently used first."""
        self._cached_bytes = 0

    def of(self, path: str) -> Listing:
        """Return the listing of the znode at `path`. It may be incomplete: call `update`."""
        listing = self._all.get(path)
        if listing is None:
            listing = self._all[path] = Listing(path)
        return listing

    def update(self, listing: Listing, znode: Znode, first_pass: int) -> bool:
        """Update a listing for as long as one turn allows; return whether the listing is complete.

        `first_pass` is the value of `Listing.passes` when the request began.
        """
        is_complete = listing.catch_up(znode, MAX_ENCODED * (1 + listing.passes - first_pass))

        # Move the listing to the end of the LRU cache, and evict listings above the memory limit.
        _, old_size = self._cached.pop(listing.path, (None, 0))
        self._cached_bytes -= old_size
        if is_complete:  # an incomplete listing is kept in memory only by its requests
            size = listing.size
            self._cached[listing.path] = listing, size
            self._cached_bytes += size
        while self._cached_bytes > MAX_CACHED_BYTES:
            _, size = self._cached.pop(next(iter(self._cached)))
            self._cached_bytes -= size
        assert self._cached_bytes >= 0, "the size of a listing is counted once"
        return is_complete


def encode_names(path: str, znode: Znode) -> bytes:
    """Return the names of the children of the znode at `path` as a vector of strings, sorted."""
    if not znode.children:
        return _NO_NAMES
    assert len(znode.children) == znode.child_count, "the znode is the tree's current version"
    # The names are sorted, not the paths: each comparison of paths would read the parent's path, which may have 4,000
    # characters.
    return _LENGTH.pack(znode.child_count) + encode_texts(sorted(_names(path, znode.children)))


def _update_chunks(chunks: list[_Chunk], parent: str, paths: list[str], chunk_size: int, limit: int) -> bool:
    """Change `chunks` so that they have the children `paths`, and return True. Stop and return False after about
    `limit` names were encoded; the next call with the same `paths` continues.

    >>> paths, chunks = [f"/{name}" for name in "abcdefg"], []
    >>> def update(limit):
    ...     is_complete = _update_chunks(chunks, "/", paths, 3, limit)
    ...     return is_complete, ["".join(chunk.paths) for chunk in chunks]
    >>> update(limit=6)
    (False, ['/a/b/c', '/d/e/f'])
    >>> update(limit=6)
    (True, ['/a/b/c', '/d/e/f', '/g'])

    The tree keeps children in the order of their creation, so a deleted child shortens its own chunk, and a new child
    joins the last chunk. A chunk is unchanged, and is kept, if its first and last path are still as far apart:

    >>> middle = chunks[1]
    >>> paths.remove("/b")
    >>> paths.append("/h")
    >>> update(limit=6), chunks[1] is middle
    ((True, ['/a/c', '/d/e/f', '/g/h']), True)

    Paths are compared by identity, because a child that is deleted and created again has a new string object. With
    `==`, the chunk /d/e/f would seem unchanged here:

    >>> paths[3:] = ["/x", "".join(["/", "f"])]
    >>> update(limit=9)
    (True, ['/a/c', '/d/x/f'])
    """
    # Encode the chunks that have lost children again, and drop the empty ones.
    chunk_index = position = encoded_count = 0
    while chunk_index < len(chunks):
        chunk_paths = chunks[chunk_index].paths
        end = position + len(chunk_paths)
        if end > len(paths) or paths[position] is not chunk_paths[0] or paths[end - 1] is not chunk_paths[-1]:
            if encoded_count >= limit:
                return False
            encoded_count += len(chunk_paths)
            end = position
            for path in chunk_paths:  # the remaining children are still adjacent in `paths`
                if end < len(paths) and paths[end] is path:
                    end += 1
            if end == position:
                del chunks[chunk_index]
                continue
            chunks[chunk_index] = _build_chunk(parent, paths[position:end])
        chunk_index += 1
        position = end

    # Append the new children. A partly filled last chunk is rebuilt together with them.
    if chunks and position < len(paths) and len(chunks[-1].paths) < chunk_size:
        position -= len(chunks.pop().paths)
    while position < len(paths) and encoded_count < limit:
        chunks.append(_build_chunk(parent, paths[position : position + chunk_size]))
        position += chunk_size
        encoded_count += chunk_size
    return position >= len(paths)


def _build_chunk(path: str, children: Sequence[str]) -> _Chunk:
    names = encode_texts(_names(path, children))
    return _Chunk(tuple(children), names, 2 * len(names) + _PATH_BYTES * len(children) + sum(map(getsizeof, children)))


def _names(path: str, children: Iterable[str]) -> list[str]:
    start = len(path) + 1 if path != ROOT else 1
    return [child[start:] for child in children]
