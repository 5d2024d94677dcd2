"""The format of the history's files: a head, and a body with consecutive segments. Both are MessagePack.

A file is written once, and read as a whole. A change is decoded only when a request needs it, because a search for
one path leaves out nearly all changes.
"""

from collections.abc import Iterable, Sequence
from functools import cached_property
from math import ceil
from typing import Annotated, Any, Final, Self, TypeVar

import msgspec
from lz4.block import compress, decompress
from msgspec import Raw
from msgspec.structs import replace

from coord.core.raft.types import Number
from coord.core.state.acl import Acl, shared
from coord.core.state.history import path_filter
from coord.core.state.history.changes import SEPARATOR, Access, Position, Row, Segment
from coord.core.state.history.last_acls import LastAcl

_T = TypeVar("_T")

SUFFIX: Final = ".changes"

_ROWS_PER_CHUNK: Final = 64


def name_of(start: Position) -> str:
    """Return the name of the file that begins at a position. Names sort in the order of the positions."""
    return f"{start.zxid:016x}-{start.skip:08x}{SUFFIX}"


class FileHead(msgspec.Struct, frozen=True, array_like=True):
    """The range of the history that a file covers."""

    cluster: int
    """Id of the cluster; 0 if it had none yet."""

    start: Position
    start_ms: Number
    end: Position

    end_ms: Number
    """The cluster's time from which the file's age is counted."""

    size: Number
    """Length of the body in bytes."""

    last_acls: list[LastAcl]

    paths: Annotated[bytes, msgspec.Meta(min_length=path_filter.SECRET_BYTES + 1)]
    """Filter of the changes' paths (`coord.core.state.history.path_filter`)."""

    @property
    def name(self) -> str:
        return name_of(self.start)

    def precedes(self, position: Position) -> bool:
        """Return whether the file has the part of the history that ends at `position`."""
        return self.start < position <= self.end

    def may_have(self, root: str) -> bool:
        """Return False only if the file has no change at `root` or below it."""
        return path_filter.may_have(self.paths, root)

    def without_changes(self) -> Segment:
        """Return the file's range as an empty segment, for a query that needs none of the file's changes."""
        return Segment(self.start, self.start_ms, self.end, self.end_ms, (), "", ())

    def until(self, end: Position) -> Self:
        """Return the head of the file's part before `end`. Files of different members overlap."""
        last_acls = [entry._replace(acl=shared(entry.acl)) for entry in self.last_acls if entry.zxid <= end.zxid + 1]
        return replace(self, end=end, last_acls=last_acls)


class _StoredSegment(msgspec.Struct, array_like=True, gc=False):
    """A segment in a file. Its ACLs and rows are still encoded."""

    start: Position
    start_ms: int
    end: Position
    end_ms: int
    zxids: list[int]
    paths: str
    acls: Raw

    chunks: list[memoryview]
    """The rows, as lists of `_ROWS_PER_CHUNK` that are compressed with LZ4. A search for one path unpacks only a few
    chunks, so most of its time depends on the size of the file."""


class _StoredRows(Sequence[Row]):
    """The rows of a stored segment. A chunk is unpacked, and a row is decoded, when it is used."""

    def __init__(self, stored: _StoredSegment) -> None:
        self._stored = stored
        self._unpacked: dict[int, list[Raw]] = {}
        """Rows of the chunks that were used, by the number of the chunk. A `RepeatedWrite` needs up to three chunks."""

    @cached_property
    def _decoder(self) -> "msgspec.msgpack.Decoder[Row]":
        acls = _decode_acls(self._stored.acls)

        def access_of(_: type, indexes: Any) -> Access:
            acl, ancestors = indexes
            return Access(acls[acl], tuple((length, acls[index]) for length, index in ancestors))

        return msgspec.msgpack.Decoder(Row, dec_hook=access_of)

    def __len__(self) -> int:
        return len(self._stored.zxids)

    def __getitem__(self, index: Any) -> Any:
        chunk, number = divmod(index, _ROWS_PER_CHUNK)
        if chunk not in self._unpacked:
            self._unpacked[chunk] = _decode_list(decompress(self._stored.chunks[chunk]))
        return self._decoder.decode(self._unpacked[chunk][number])


def encode_segment(segment: Segment) -> bytes:
    """Return a segment as `encode_body` takes it."""
    acls: list[Acl] = []
    indexes: dict[int, int] = {}  # by identity, because hashing a long ACL for each change would take too long

    def index_of(acl: Acl) -> int:
        if id(acl) not in indexes:
            indexes[id(acl)] = len(acls)
            acls.append(acl)
        return indexes[id(acl)]

    def indexes_of(access: Access) -> object:
        return index_of(access.acl), [(length, index_of(acl)) for length, acl in access.ancestor_acls]

    encode, rows = msgspec.msgpack.Encoder(enc_hook=indexes_of).encode, segment.rows
    starts = range(0, len(rows), _ROWS_PER_CHUNK)
    chunks = [compress(encode(rows[start : start + _ROWS_PER_CHUNK])) for start in starts]
    limits = segment.start, segment.start_ms, segment.end, segment.end_ms
    return _encode((*limits, segment.zxids, SEPARATOR.join(segment.paths), acls, chunks))


def encode_body(segments: Iterable[bytes]) -> bytes:
    return _encode([*map(Raw, segments)])


def decode_body(head: FileHead, body: bytes) -> list[Segment]:
    """Return the segments from `head.start` to `head.end`. Raises `ValueError` if the body does not have them."""
    segments, position = [], head.start
    for stored in _decode(_SEGMENTS, body):
        has_all_paths = stored.paths.count(SEPARATOR) + bool(stored.paths) == len(stored.zxids)
        has_all_rows = len(stored.chunks) == ceil(len(stored.zxids) / _ROWS_PER_CHUNK)
        if stored.start != position or stored.end <= position or not has_all_paths or not has_all_rows:
            break
        end, rows = min(stored.end, head.end), _StoredRows(stored)
        segments.append(Segment(position, stored.start_ms, end, stored.end_ms, stored.zxids, stored.paths, rows))
        if end == head.end:
            return segments
        position = end
    raise ValueError(f"the changes after zxid {position.zxid} are missing")


def encode_head(head: FileHead) -> bytes:
    return _encode(head)


def decode_head(data: bytes) -> FileHead:
    """Raises `ValueError`."""
    return _decode(_HEAD, data)


def _decode(decoder: "msgspec.msgpack.Decoder[_T]", data: bytes) -> _T:
    try:
        return decoder.decode(data)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(str(error)) from None


_encode: Final = msgspec.msgpack.Encoder().encode
_HEAD: Final = msgspec.msgpack.Decoder(FileHead)
_SEGMENTS: Final = msgspec.msgpack.Decoder(list[_StoredSegment])
_decode_acls: Final = msgspec.msgpack.Decoder(list[Acl]).decode
_decode_list: Final = msgspec.msgpack.Decoder(list[Raw]).decode
