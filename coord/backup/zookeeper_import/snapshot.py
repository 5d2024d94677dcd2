"""Read a snapshot of ZooKeeper, named `snapshot.` and the zxid at its start in hexadecimal.

    file header    "ZKSN", version 2, -1
    sessions       count; id and timeout of each
    ACLs           count; number and entries of each
    znodes         path, data, the number of its ACL, its stat; parents first, the root as ""; "/" after the last
    seal           Adler-32 of all before it (in 8 bytes), "/"
    digest         from 3.6 on: the zxid at the end of writing, version, digest of the tree; and a seal
    zxid           from 3.9 on: the last transaction at that time; and a seal

The file may be compressed; its name then has a suffix. ZooKeeper does not sync the file before it continues, so after a
crash the file may be incomplete. An incomplete file does not end with "/", and the previous snapshot is used instead,
as ZooKeeper does.
"""

import gzip
import zlib
from dataclasses import dataclass
from struct import Struct
from typing import Final
from zlib import adler32

from coord.backup.zookeeper_import.jute import Fields, MalformedFile
from coord.backup.zookeeper_import.old_tree import OldTree, OldZnode
from coord.core.state.znodes.acl import OPEN, Acl, shared

MAGIC: Final = b"ZKSN"
VERSION: Final = 2
FILE_HEADER: Final = Struct(">4siq")
SEAL_END: Final = b"\0\0\0\1/"
OPEN_ACL: Final = -1
"""Number of the ACL that allows everything to all clients."""

_SEAL_BYTES: Final = 8 + len(SEAL_END)
_ZXID_BYTES: Final = 8
_STAT: Final = Struct(">qqqqqiiiqq")
"""Number of the ACL, then the persisted fields of a Stat."""


class IncompleteSnapshot(Exception):
    """The snapshot is incomplete, because ZooKeeper was stopped while it wrote the file."""


@dataclass(frozen=True, slots=True)
class FuzzyEnd:
    """The last transaction that the snapshot may partly contain, and the tree's digest at that transaction."""

    zxid: int
    digest: int | None
    """Digest of the tree; None if the snapshot has no digest, or a digest of another version."""


def unpack(stored: bytes, is_gzip: bool) -> bytes:
    """Return the uncompressed content of a snapshot file. Raises `IncompleteSnapshot`, and `MalformedFile` if it is
    damaged."""
    content = stored
    if is_gzip:
        try:
            content = gzip.decompress(stored)
        except EOFError:
            raise IncompleteSnapshot from None
        except (OSError, zlib.error) as error:
            raise MalformedFile(0, f"not a valid gzip file: {error}") from None
    if not content.endswith(SEAL_END):
        raise IncompleteSnapshot
    return content


def read_snapshot(content: bytes, tree: OldTree) -> FuzzyEnd | None:
    """Load the snapshot into the empty `tree`. Returns the last transaction that the snapshot may partly contain, or
    None if the file does not record it.

    Raises `IncompleteSnapshot` and `MalformedFile`.
    """
    fields = Fields(content)
    magic, version, _ = FILE_HEADER.unpack_from(content, fields.take(FILE_HEADER.size))
    if magic != MAGIC or version != VERSION:
        raise MalformedFile(0, f"not a snapshot: it begins with {magic!r} and version {version}")

    session_count = fields.int32()
    for _ in range(session_count):
        session = fields.int64()
        tree.sessions[session] = fields.int32()

    acls: dict[int, Acl] = {OPEN_ACL: OPEN}
    acl_count = fields.int32()
    for _ in range(acl_count):
        number = fields.int64()
        acls[number] = shared(fields.acl())

    _read_znodes(fields, acls, tree)
    if not fields.remaining_bytes:
        # The file ends before its seal. `unpack` cannot tell, because the znodes and a seal both end with "/".
        raise IncompleteSnapshot
    _check_seal(fields)

    return _read_trailer(fields)


def _read_trailer(fields: Fields) -> FuzzyEnd | None:
    """Read the two optional sections after the znodes: the digest and the last zxid. Return None if neither records
    the snapshot's end.

    The sections have no tags, so only the remaining length shows which of them are present.
    """
    fuzzy_end = None
    has_only_zxid = fields.remaining_bytes == _ZXID_BYTES + _SEAL_BYTES
    has_digest = fields.remaining_bytes > 0 and not has_only_zxid
    if has_digest:
        fuzzy_end = _read_digest(fields)
        _check_seal(fields)

    has_zxid = fields.remaining_bytes > 0
    if has_zxid:
        last_zxid = fields.int64()
        _check_seal(fields)
        fuzzy_end = fuzzy_end or FuzzyEnd(last_zxid, None)

    if fields.remaining_bytes:
        raise MalformedFile(fields.offset, f"{fields.remaining_bytes} bytes are left over")
    return fuzzy_end


def _read_znodes(fields: Fields, acls: dict[int, Acl], tree: OldTree) -> None:
    begin = fields.offset
    while (path := fields.text()) != "/":
        data = fields.buffer()
        acl, czxid, mzxid, ctime, mtime, version, cversion, aversion, owner, pzxid = fields.struct(_STAT)
        znode = OldZnode(
            data=data,
            acl=acls.get(acl),
            czxid=czxid,
            mzxid=mzxid,
            ctime=ctime,
            mtime=mtime,
            version=version,
            cversion=cversion,
            aversion=aversion,
            owner=owner,
            pzxid=pzxid,
        )
        if not tree.load(path or "/", znode):
            raise MalformedFile(begin, f"{path} appears twice, or before its parent")
        begin = fields.offset
    if "/" not in tree.znodes:
        raise MalformedFile(fields.offset, "the root znode is missing")


def _check_seal(fields: Fields) -> None:
    """Read a seal, and verify its checksum of all preceding bytes. Raises `MalformedFile`."""
    begin = fields.offset
    checksum = fields.int64()
    if checksum != adler32(memoryview(fields.content)[:begin]):
        raise MalformedFile(begin, "the checksum of the preceding data does not match")
    end = fields.take(len(SEAL_END))
    if fields.content[end : fields.offset] != SEAL_END:
        raise MalformedFile(end, "the checksum is not followed by '/'")


def _read_digest(fields: Fields) -> FuzzyEnd | None:
    """Read the digest section. Return None if its zxid is 0, which means that no digest was recorded."""
    zxid = fields.int64()
    version = fields.int32()

    if version < 2:
        fields.text()  # hexadecimal, as in early releases
        return FuzzyEnd(zxid, None) if zxid else None
    digest = fields.int64() & 0xFFFF_FFFF_FFFF_FFFF
    if not zxid:
        return None
    return FuzzyEnd(zxid, digest if version == 2 else None)
