"""The format of the history's files: a head, and a body with consecutive segments. Both are MessagePack.

A file is written once, and read as a whole. A change is decoded only when a request needs it, because a search for
one path leaves out nearly all changes.

A segment stores its large parts (`coord.core.state.history.large_parts`) apart from its changes, so
`merge_without_large_parts` drops these parts without decoding a change.
"""

from collections.abc import Iterable, Iterator, Sequence
from compression import zstd
from functools import cached_property
from itertools import chain, groupby
from math import ceil
from typing import Annotated, Any, Final, NamedTuple, Self

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from coord.core.raft.types import Number
from coord.core.state.history import path_filter
from coord.core.state.history.changes import SEPARATOR, Access, HistorySegment, Position, Row
from coord.core.state.history.large_parts import LargeValue, long_acls, split_values, with_value
from coord.core.state.history.last_acls import LastAcl
from coord.core.state.znodes.acl import Acl, shared
from coord_protocol.extensions.history import DROPPED_ACL

SUFFIX: Final = ".changes"

_ROWS_PER_CHUNK: Final = 64

_COMPRESSOR: Final = zstd.ZstdCompressor(level=-1)
"""The level is fast, because the event loop compresses. With level 1, small znodes take a fifth more time. Each chunk
is a frame of its own, so the compressor keeps only its buffers between two calls."""

MAX_UNPACKED_BYTES: Final = 256 * 1024 * 1024
"""Limit for the unpacked size of a chunk. A real chunk is smaller: it has at most a segment and one longest write."""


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

    large_bytes: Number
    """The part of `size` that the large parts take."""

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

    def without_changes(self) -> HistorySegment:
        """Return the file's range as an empty segment, for a query that needs none of the file's changes."""
        return HistorySegment(self.start, self.start_ms, self.end, self.end_ms, (), "", ())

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
    """The list of the distinct ACLs, with `DROPPED_ACL` in the places of the long ACLs."""

    chunks: list[memoryview]
    """The rows, as lists of `_ROWS_PER_CHUNK` that are compressed with Zstandard. A search for one path unpacks only a
    few chunks, so most of its time depends on the size of the file."""

    long_acls: memoryview
    """The long ACLs by their indexes; empty if the segment has no long ACLs, or if they were dropped."""

    values: dict[int, memoryview]
    """The compressed `_Values` by the number of their chunk; empty if they were dropped."""


_Values = tuple[list[bytes], list[tuple[int, bool, int]]]
"""The distinct large values of a chunk, and each `LargeValue` with an index into that list instead of its value."""


class EncodedSegment(NamedTuple):
    """A segment as `encode_body` takes it."""

    raw: bytes

    large_bytes: int
    """The part of `raw` that the large parts take."""


class _StoredRows(Sequence[Row]):
    """The rows of a stored segment. A chunk is unpacked, and a row is decoded, when it is used."""

    def __init__(self, stored: _StoredSegment) -> None:
        self._stored = stored
        self._unpacked: dict[int, list[Raw]] = {}
        """Rows of the chunks that were used, by the number of the chunk. A `RepeatedWrite` needs up to three chunks."""
        self._values: dict[tuple[int, bool], bytes] = {}
        """Large values of these chunks, by the index of the row and by whether the row's write has replaced them."""

    @cached_property
    def _decoder(self) -> msgspec.msgpack.Decoder[Row]:
        acls = _decode_acls(self._stored.acls)
        if self._stored.long_acls:
            for index, acl in _decode_long_acls(self._stored.long_acls).items():
                acls[index] = acl

        def decode_access(_: type, indexes: Any) -> Access:
            acl, ancestors = indexes
            return Access(acls[acl], tuple((length, acls[index]) for length, index in ancestors))

        return msgspec.msgpack.Decoder(Row, dec_hook=decode_access)

    def __len__(self) -> int:
        return len(self._stored.zxids)

    def __getitem__(self, index: Any) -> Any:
        chunk, number = divmod(index, _ROWS_PER_CHUNK)
        if chunk not in self._unpacked:
            self._unpack(chunk)
        row = self._decoder.decode(self._unpacked[chunk][number])
        if not self._values:
            return row

        # Put back the large values, which are stored apart from the row.
        for is_old in (False, True):
            if (index, is_old) in self._values:
                row = with_value(row, self._values[index, is_old], is_old=is_old)
        return row

    def _unpack(self, chunk: int) -> None:
        self._unpacked[chunk] = _decode_list(decompress(self._stored.chunks[chunk]))
        if chunk in self._stored.values:
            values, places = _decode_values(decompress(self._stored.values[chunk]))
            self._values.update(((index, is_old), values[number]) for index, is_old, number in places)


def encode_segment(segment: HistorySegment) -> EncodedSegment:
    """Encode a segment in the layout of `_StoredSegment`."""
    acls: list[Acl] = []
    indexes: dict[int, int] = {}  # by identity, because hashing a long ACL for each change would take too long

    def register_acl(acl: Acl) -> int:
        if id(acl) not in indexes:
            indexes[id(acl)] = len(acls)
            acls.append(acl)
        return indexes[id(acl)]

    def encode_access(access: Access) -> object:
        return register_acl(access.acl), [(length, register_acl(acl)) for length, acl in access.ancestor_acls]

    # Encoding the rows also fills `acls`, through the hook.
    encode = msgspec.msgpack.Encoder(enc_hook=encode_access).encode
    rows, large_values = split_values(segment)
    starts = range(0, len(rows), _ROWS_PER_CHUNK)
    chunks = [compress(encode(rows[start : start + _ROWS_PER_CHUNK])) for start in starts]
    values = _encode_values(large_values)

    long_by_index = long_acls(acls, len(rows))
    short_acls = [DROPPED_ACL if index in long_by_index else acl for index, acl in enumerate(acls)]
    encoded_long = _encode(long_by_index) if long_by_index else b""

    bounds = segment.start, segment.start_ms, segment.end, segment.end_ms
    raw = _encode((*bounds, segment.zxids, SEPARATOR.join(segment.paths), short_acls, chunks, encoded_long, values))
    return EncodedSegment(raw, len(encoded_long) + sum(map(len, values.values())))


def _encode_values(large: Iterable[LargeValue]) -> dict[int, bytes]:
    """Return `_StoredSegment.values`. A value is often also the replaced value of a later row, and is stored once."""
    encoded = {}
    for chunk, group in groupby(large, lambda value: value[0] // _ROWS_PER_CHUNK):
        distinct: dict[int, tuple[int, bytes]] = {}  # by identity, as the ACLs
        places = []
        for row, is_old, value in group:
            number, _ = distinct.setdefault(id(value), (len(distinct), value))
            places.append((row, is_old, number))
        encoded[chunk] = compress(_encode(([value for _, value in distinct.values()], places)))
    return encoded


def compress(data: bytes) -> bytes:
    return _COMPRESSOR.compress(data, zstd.ZstdCompressor.FLUSH_FRAME)


def decompress(chunk: memoryview) -> bytes:
    """Decompress a chunk. Raises `ValueError` if it is incomplete, or expands beyond `MAX_UNPACKED_BYTES`."""
    decompressor = zstd.ZstdDecompressor()
    data = decompressor.decompress(chunk, MAX_UNPACKED_BYTES)
    if not decompressor.eof:
        raise ValueError(f"a chunk of the history does not end within {MAX_UNPACKED_BYTES} bytes")
    return data


def encode_body(segments: Iterable[bytes]) -> bytes:
    return _encode([*map(Raw, segments)])


def decode_body(head: FileHead, body: bytes) -> list[HistorySegment]:
    """Return the segments from `head.start` to `head.end`. Raises `ValueError` if the body does not have them."""
    return [
        HistorySegment(
            stored.start, stored.start_ms, stored.end, stored.end_ms, stored.zxids, stored.paths, _StoredRows(stored)
        )
        for stored in _stored_segments(head, body)
    ]


def _stored_segments(head: FileHead, body: bytes) -> Iterator[_StoredSegment]:
    """Yield a file's segments, cut off at `head.end`. Raises `ValueError` at a gap or an inconsistent segment."""
    position = head.start
    for stored in _decode(_SEGMENTS, body):
        path_count = stored.paths.count(SEPARATOR) + 1 if stored.paths else 0
        has_all_paths = path_count == len(stored.zxids)
        has_all_rows = len(stored.chunks) == ceil(len(stored.zxids) / _ROWS_PER_CHUNK)
        if stored.start != position or stored.end <= position or not has_all_paths or not has_all_rows:
            break
        position = stored.end = min(stored.end, head.end)
        yield stored
        if position == head.end:
            return
    raise ValueError(f"the changes after zxid {position.zxid} are missing")


def merge_without_large_parts(heads: Sequence[FileHead], bodies: Iterable[bytes]) -> tuple[FileHead, bytes]:
    """Return one file with the changes of consecutive files, without their large parts. Raises `ValueError`."""
    segments: list[bytes] = []
    paths: set[str] = set()
    for head, body in zip(heads, bodies, strict=True):
        for stored in _stored_segments(head, body):
            segments.append(_encode(replace(stored, long_acls=b"", values={})))
            paths.update(stored.paths.split(SEPARATOR))

    first = heads[0]
    body = encode_body(segments)
    last_acls = [*chain.from_iterable(head.last_acls for head in heads)]
    bounds = first.start, first.start_ms, heads[-1].end, heads[-1].end_ms
    merged_filter = path_filter.build_filter(paths, secret=first.paths[: path_filter.SECRET_BYTES])
    return FileHead(first.cluster, *bounds, len(body), 0, last_acls, merged_filter), body


def encode_head(head: FileHead) -> bytes:
    return _encode(head)


def decode_head(data: bytes) -> FileHead:
    """Decode a file's head. Raises `ValueError` if it is invalid."""
    return _decode(_HEAD, data)


def _decode[T](decoder: msgspec.msgpack.Decoder[T], data: bytes) -> T:
    try:
        return decoder.decode(data)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(str(error)) from None


_encode: Final = msgspec.msgpack.Encoder().encode
_HEAD: Final = msgspec.msgpack.Decoder(FileHead)
_SEGMENTS: Final = msgspec.msgpack.Decoder(list[_StoredSegment])
_decode_acls: Final = msgspec.msgpack.Decoder(list[Acl]).decode
_decode_long_acls: Final = msgspec.msgpack.Decoder(dict[int, Acl]).decode
_decode_values: Final = msgspec.msgpack.Decoder(_Values).decode
_decode_list: Final = msgspec.msgpack.Decoder(list[Raw]).decode
