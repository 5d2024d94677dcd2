"""Decode one transaction of a log and apply it to the tree.

    header    session, cxid, zxid, time, type
    body      a record that depends on the type (`zookeeper.jute`, module org.apache.zookeeper.txn);
              none for an old closeSession
    digest    from 3.6 on, if so configured: version, digest of the tree afterwards

Failed requests are in the log, too: as an error, or as a multi that contains an error. Such a multi has no effect.
"""

from dataclasses import dataclass
from enum import IntEnum
from struct import Struct
from typing import Final

from coord.backup.zookeeper_import.jute import Fields, MalformedFile
from coord.backup.zookeeper_import.old_tree import CONTAINER, OldTree, owner_for
from coord_protocol.requests import MAX_ZNODE_TTL_MS

_HEADER: Final = Struct(">qiqqi")
_DIGEST: Final = Struct(">iq")

DIGEST_VERSION: Final = 2
"""The digest version of all releases so far."""


class Type(IntEnum):
    """Values of ZooKeeper's `OpCode` that occur in logs."""

    CREATE = 1
    DELETE = 2
    SET_DATA = 5
    SET_ACL = 7
    CHECK = 13
    MULTI = 14
    CREATE2 = 15
    RECONFIG = 16
    CREATE_CONTAINER = 19
    DELETE_CONTAINER = 20
    CREATE_TTL = 21
    ERROR = -1
    CREATE_SESSION = -10
    CLOSE_SESSION = -11


@dataclass(frozen=True, slots=True)
class LoggedTransaction:
    """A transaction with a decoded header."""

    session: int
    zxid: int
    time_ms: int
    type: int
    body: Fields

    def apply_to(self, tree: OldTree) -> int | None:
        """Apply the transaction. Returns the digest of the tree afterwards, if recorded. Raises
        `MalformedFile`."""
        self._apply(tree, self.type, self.body)

        # Only a digest may follow the body.
        remaining_bytes = self.body.remaining_bytes
        if remaining_bytes == 0:
            return None
        if remaining_bytes != _DIGEST.size:
            raise MalformedFile(self.body.offset, f"{remaining_bytes} bytes are left over")
        version, digest = self.body.struct(_DIGEST)
        return digest & 0xFFFF_FFFF_FFFF_FFFF if version == DIGEST_VERSION else None

    def _apply(self, tree: OldTree, type_: int, body: Fields) -> None:
        match type_:
            case Type.CREATE | Type.CREATE2 | Type.CREATE_CONTAINER | Type.CREATE_TTL:
                self._apply_create(tree, type_, body)
            case Type.DELETE | Type.DELETE_CONTAINER:
                tree.delete(body.text(), self.zxid)
            case Type.SET_DATA | Type.RECONFIG:
                path = body.text()
                data = body.buffer()
                version = body.int32()
                tree.set_data(path, data, version, self.zxid, self.time_ms)
            case Type.SET_ACL:
                path = body.text()
                acl = body.acl()
                version = body.int32()
                tree.set_acl(path, acl, version)
            case Type.CHECK:
                body.text()  # skip the path
                body.int32()  # skip the version
            case Type.ERROR:
                body.int32()
            case Type.CREATE_SESSION:
                tree.sessions[self.session] = body.int32()
            case Type.CLOSE_SESSION:
                # If the server was configured not to record the paths, only a digest remains, which begins with its
                # version, 2. That cannot be a list of two paths, because two paths would need more than the eight bytes
                # that follow.
                has_only_digest = body.remaining_bytes == _DIGEST.size and _peek_int32(body) == DIGEST_VERSION
                has_paths = body.remaining_bytes > 0 and not has_only_digest
                tree.close_session(self.session, body.texts() if has_paths else [], self.zxid)
            case Type.MULTI:
                self._apply_multi(tree, body)
            case _:
                raise MalformedFile(body.offset, f"a transaction of type {type_}, unknown in ZooKeeper 3.9")

    def _apply_create(self, tree: OldTree, type_: int, body: Fields) -> None:
        path = body.text()
        data = body.buffer()
        acl = body.acl()

        # ZooKeeper's owner field also marks containers and encodes TTLs.
        owner = 0
        if type_ in (Type.CREATE, Type.CREATE2):
            owner = self.session if body.boolean() else 0
        elif type_ == Type.CREATE_CONTAINER:
            owner = CONTAINER
        parent_cversion = body.int32()
        if type_ == Type.CREATE_TTL:
            if not 0 < (ttl_ms := body.int64()) <= MAX_ZNODE_TTL_MS:
                raise MalformedFile(body.offset, f"a TTL of {ttl_ms} ms, which ZooKeeper refuses")
            owner = owner_for(ttl_ms)
        tree.create(path, data, acl, owner, parent_cversion, self.zxid, self.time_ms)

    def _apply_multi(self, tree: OldTree, body: Fields) -> None:
        """Apply the operations of a multi, or none of them if one is an error."""
        parts = []
        for _ in range(max(0, body.int32())):
            type_ = body.int32()
            length = body.int32()
            begin = body.take(max(0, length))
            parts.append((type_, Fields(body.content, begin, body.offset)))
        if any(type_ == Type.ERROR for type_, _ in parts):
            return

        for type_, part in parts:
            if type_ == Type.MULTI:
                raise MalformedFile(part.offset, "a multi within a multi")
            self._apply(tree, type_, part)
            if part.remaining_bytes:
                raise MalformedFile(part.offset, f"{part.remaining_bytes} bytes are left over in a part of a multi")


def read_transaction(fields: Fields) -> LoggedTransaction:
    """Decode the header of a transaction. Raises `MalformedFile`."""
    session, _, zxid, time_ms, type_ = fields.struct(_HEADER)
    return LoggedTransaction(session, zxid, time_ms, type_, fields)


def _peek_int32(fields: Fields) -> int:
    """Return the next 32-bit number without consuming it."""
    return Fields(fields.content, fields.offset, fields.end).int32()
