"""The format of the history's files: a head, and a body with consecutive segments. Both are MessagePack.

A file is written once, and read as a whole. A change is decoded only when a request needs it, because a search for
one path leaves out nearly all changes.
"""

from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import Any, Final, Self, TypeVar

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from coord.core.raft.types import Number
from coord.core.state.acl import OPEN, Acl, shared
from coord.core.state.history.changes import Position, RecordedChange, Segment
from coord.core.state.history.last_acls import LastAcl
from coord.core.state.leases import Identification
from coord.core.state.znode import NO_EXPIRY, Znode
from coord_protocol.extensions import DeletionReason
from coord_protocol.records import EventType

_T = TypeVar("_T")


class FileHead(msgspec.Struct, frozen=True, array_like=True):
    """The range of the history that a file covers."""

    start: Position
    start_ms: Number
    end: Position

    end_ms: Number
    """Wall clock from which the file's age is counted."""

    size: Number
    """Length of the body in bytes."""

    last_acls: list[LastAcl]

    @property
    def name(self) -> str:
        """Name of the file. Names sort in the order of the positions."""
        return f"{self.start.zxid:016x}-{self.start.skip:08x}.changes"

    def precedes(self, position: Position) -> bool:
        """Return whether the file has the part of the history that ends at `position`."""
        return self.start < position <= self.end

    def until(self, end: Position) -> Self:
        """Return the head of the file's part before `end`. Files of different members overlap."""
        last_acls = [entry._replace(acl=shared(entry.acl)) for entry in self.last_acls if entry.zxid <= end.zxid + 1]
        return replace(self, end=end, last_acls=last_acls)


class _Row(msgspec.Struct, array_like=True, gc=False):
    """A change without its zxid and path. ACLs are indexes into the segment's table."""

    time_ms: int
    type: EventType
    reason: DeletionReason
    author: Identification | None
    owner: Identification | None
    acl: int
    ancestor_acls: list[tuple[int, int]]
    data: bytes | None
    numbers: tuple[int, int, int, int, int, int, int, int, int, int]
    """The znode's fields from `czxid` to `owner`, and `child_count`."""
    replaced: tuple[bytes | None, int, int, int, int] | None
    """The fields that a write has replaced: data, mzxid, mtime_ms, version and creates."""


class _StoredSegment(msgspec.Struct, array_like=True, gc=False):
    """A segment in a file. Its ACLs and rows are still encoded."""

    start: Position
    start_ms: int
    end: Position
    end_ms: int
    zxids: list[int]
    paths: list[str]
    acls: Raw
    rows: Raw


class _StoredChanges(Sequence[RecordedChange]):
    """The changes of a stored segment. Each change is decoded when it is used."""

    def __init__(self, stored: _StoredSegment) -> None:
        self._stored = stored

    @cached_property
    def _rows(self) -> list[Raw]:
        return _decode_list(self._stored.rows)

    @cached_property
    def _acls(self) -> list[Acl]:
        return _decode_acls(self._stored.acls)

    def __len__(self) -> int:
        return len(self._stored.zxids)

    def __getitem__(self, index: Any) -> Any:
        row, acls = _decode_row(self._rows[index]), self._acls
        *numbers, child_count = row.numbers
        znode = Znode(row.data, acls[row.acl], *numbers, NO_EXPIRY, None, child_count)  # type: ignore[arg-type,call-arg]
        replaced = None
        if row.replaced is not None:
            data, mzxid, mtime_ms, version, creates = row.replaced
            replaced = replace(znode, data=data, mzxid=mzxid, mtime_ms=mtime_ms, version=version, creates=creates)
        ancestor_acls = tuple((length, acls[acl]) for length, acl in row.ancestor_acls)
        zxid, path = self._stored.zxids[index], self._stored.paths[index]
        return RecordedChange(
            zxid, row.time_ms, row.type, path, znode, replaced, ancestor_acls, row.author, row.owner, row.reason
        )


def encode_segment(segment: Segment) -> Raw:
    """Return a segment as `encode_body` takes it."""
    acls: list[Acl] = [OPEN]
    indexes = {id(OPEN): 0}  # by identity, because hashing a long ACL for each change would take too long

    def index_of(acl: Acl) -> int:
        if id(acl) not in indexes:
            indexes[id(acl)] = len(acls)
            acls.append(acl)
        return indexes[id(acl)]

    rows = []
    for change in segment.changes:
        znode, old = change.znode, change.replaced
        # A tuple with the fields of `_Row`.
        row = (
            change.time_ms,
            change.type,
            change.reason,
            change.author,
            change.owner,
            0 if znode.acl is OPEN else index_of(znode.acl),
            change.ancestor_acls and [(length, index_of(acl)) for length, acl in change.ancestor_acls],
            znode.data,
            (
                znode.czxid,
                znode.mzxid,
                znode.pzxid,
                znode.ctime_ms,
                znode.mtime_ms,
                znode.version,
                znode.aversion,
                znode.creates,
                znode.owner,
                znode.child_count,
            ),
            old and (old.data, old.mzxid, old.mtime_ms, old.version, old.creates),
        )
        rows.append(row)
    limits = segment.start, segment.start_ms, segment.end, segment.end_ms
    return Raw(_encode((*limits, segment.zxids, segment.paths, acls, rows)))


def encode_body(segments: Iterable[Raw]) -> bytes:
    return _encode([*segments])


def decode_body(head: FileHead, body: bytes) -> list[Segment]:
    """Return the segments from `head.start` to `head.end`. Raises `ValueError` if the body does not have them."""
    segments, position = [], head.start
    for stored in _decode(_SEGMENTS, body):
        if stored.start != position or stored.end <= position or len(stored.zxids) != len(stored.paths):
            break
        end, changes = min(stored.end, head.end), _StoredChanges(stored)
        segments.append(Segment(position, stored.start_ms, end, stored.end_ms, stored.zxids, stored.paths, changes))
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
_decode_row: Final = msgspec.msgpack.Decoder(_Row).decode
