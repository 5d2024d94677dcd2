"""Decode the fields of ZooKeeper's files. An error has the offset of the first wrong byte.

`coord_protocol.jute` is not used, because it decodes single short messages. A file is one long record, in which the
offset of damage matters.
"""

from struct import Struct
from typing import Final

from coord.core.state.znodes.acl import without_passwords
from coord_protocol.errors import MarshallingError
from coord_protocol.records import ACL, decode_acls

_INT: Final = Struct(">i")
_LONG: Final = Struct(">q")


class MalformedFile(Exception):
    """The file is invalid at this offset; everything before it is readable."""

    def __init__(self, offset: int, what: str) -> None:
        super().__init__(f"offset {offset}: {what}")
        self.offset = offset
        self.what = what


class Fields:
    """Reads `content[offset:end]`. All methods raise `MalformedFile`."""

    __slots__ = ("content", "end", "offset")

    def __init__(self, content: bytes, offset: int = 0, end: int | None = None) -> None:
        self.content = content
        self.offset = offset
        self.end = len(content) if end is None else end

    @property
    def remaining_bytes(self) -> int:
        """Number of bytes that are not read yet."""
        return self.end - self.offset

    def take(self, size: int) -> int:
        """Skip `size` bytes and return the offset of the first one."""
        begin = self.offset
        if not 0 <= size <= self.end - begin:
            raise MalformedFile(begin, f"{size} bytes are expected, but only {self.end - begin} remain")
        self.offset = begin + size
        return begin

    def int32(self) -> int:
        number: int = _INT.unpack_from(self.content, self.take(4))[0]
        return number

    def int64(self) -> int:
        number: int = _LONG.unpack_from(self.content, self.take(8))[0]
        return number

    def boolean(self) -> bool:
        return self.content[self.take(1)] != 0

    def struct(self, struct: Struct) -> tuple[int, ...]:
        return struct.unpack_from(self.content, self.take(struct.size))

    def buffer(self) -> bytes | None:
        length = self.int32()
        if length == -1:
            return None
        begin = self.take(length)
        return self.content[begin : self.offset]

    def text(self) -> str:
        begin = self.offset
        try:
            return (self.buffer() or b"").decode()
        except UnicodeDecodeError as error:
            raise MalformedFile(begin, f"invalid UTF-8: {error}") from None

    def texts(self) -> list[str]:
        return [self.text() for _ in range(max(0, self.int32()))]

    def acl(self) -> tuple[ACL, ...]:
        begin = self.offset
        try:
            acl, self.offset = decode_acls(self.content, begin)
        except MarshallingError as error:
            raise MalformedFile(begin, str(error)) from None
        if self.offset > self.end:
            raise MalformedFile(begin, "an ACL is truncated")
        return without_passwords(acl)  # as in a request, or the entries would not match the identities of clients
