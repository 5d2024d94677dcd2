"""Read a log file of ZooKeeper, named `log.` and the zxid of its first transaction in hexadecimal.

    file header    "ZKLG", version 2, an unused number
    each entry     Adler-32 of the payload (in 8 bytes), length of the payload (4), payload, "B"
    padding        zeros: the file is extended in advance in steps, usually of 64 MiB

A crash can leave the last entry unfinished: zeros or the end of the file come before its "B". Such a transaction was
never acknowledged, and ZooKeeper continues with a new file. Any other error is damage. An entry whose length is damaged
and too large looks unfinished; so before an entry is treated as unfinished, the rest of the file is searched for a
complete entry.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from struct import Struct
from typing import Final
from zlib import adler32

from coord.backup.zookeeper_import.jute import Fields, MalformedFile
from coord.backup.zookeeper_import.transaction import LoggedTransaction, read_transaction

MAGIC: Final = b"ZKLG"
VERSION: Final = 2
FILE_HEADER: Final = Struct(">4siq")
ENTRY_HEAD: Final = Struct(">qi")
END: Final = b"B"

_MIN_ENTRY_BYTES: Final = ENTRY_HEAD.size + 32 + len(END)
"""Size of an entry with only a header."""

_ZERO_CHUNK: Final = bytes(256 * 1024)
"""Zeros with which a file is compared, piece by piece. `rstrip` would take 0.1 s for the usual padding."""


@dataclass(slots=True)
class TransactionLogFile:
    """One log file. `torn_at` is valid after `transactions` has reached the end."""

    content: bytes
    """The file from the offset `start` on. Some of the zeros at the end may be missing."""
    start: int = 0
    """0, or the offset of an entry."""
    torn_at: int | None = None
    """Offset of an unfinished last entry, if any."""

    @classmethod
    def read(cls, path: Path, start: int = 0) -> TransactionLogFile:
        """Read a file from its beginning, or from the entry at the offset `start`. Raises `OSError`."""
        chunks = []
        with path.open("rb") as file:
            file.seek(start)
            while chunk := file.read(len(_ZERO_CHUNK)):
                chunks.append(_ZERO_CHUNK if chunk == _ZERO_CHUNK else chunk)  # the padding shares one object

        # Drop the padding, except for one chunk of zeros.
        while len(chunks) > 1 and _ZERO_CHUNK.startswith(chunks[-1]) and _ZERO_CHUNK.startswith(chunks[-2]):
            chunks.pop()
        return cls(b"".join(chunks), start)

    def transactions(self) -> Iterator[tuple[int, LoggedTransaction]]:
        """Yield each transaction with its offset in the file. Raises `MalformedFile`, with an offset in `content`."""
        content = self.content
        padding_start = len(content.rstrip(b"\0"))
        if not padding_start:
            self.torn_at = self.start  # the server crashed before it wrote the file header
            return

        offset = 0
        if not self.start:
            _check_header(content)
            offset = FILE_HEADER.size

        while offset < padding_start:
            end = _find_entry_end(content, offset, padding_start)
            if end is None:
                if _has_complete_entry(content[:padding_start], offset):
                    raise MalformedFile(offset, "a transaction has a wrong length")
                self.torn_at = self.start + offset
                return
            yield self.start + offset, read_transaction(Fields(content, offset + ENTRY_HEAD.size, end - len(END)))
            offset = end


def zxid_at(path: Path, offset: int) -> int:
    """Return the zxid of the entry at `offset`, without checking the entry. Raises `OSError` and `MalformedFile`."""
    with path.open("rb") as file:
        file.seek(offset)
        return read_transaction(Fields(file.read(_MIN_ENTRY_BYTES), ENTRY_HEAD.size)).zxid


def _check_header(content: bytes) -> None:
    if len(content) < FILE_HEADER.size:
        raise MalformedFile(0, "the file is too short for a transaction log")
    magic, version, _ = FILE_HEADER.unpack_from(content)
    if magic != MAGIC:
        raise MalformedFile(0, f"not a transaction log: it begins with {magic!r}, not with {MAGIC!r}")
    if version != VERSION:
        raise MalformedFile(4, f"a transaction log of version {version}; ZooKeeper 3.4 to 3.9 have {VERSION}")


def _find_entry_end(content: bytes, offset: int, padding_start: int) -> int | None:
    """Return the end of the entry at `offset`, or None if the entry is unfinished. After `padding_start` there are only
    zeros. Raises `MalformedFile`."""
    begin = offset + ENTRY_HEAD.size
    if begin > len(content):
        return None
    checksum, length = ENTRY_HEAD.unpack_from(content, offset)
    end: int = begin + length + len(END)

    is_followed_by_data = begin < padding_start
    if length < 0 or (length == 0 and is_followed_by_data):
        what = "data follows the padding of zeros" if not checksum and not length else f"a length of {length}"
        raise MalformedFile(offset, what)
    if end > padding_start:
        return None

    mark = content[end - len(END) : end]
    if mark != END:
        raise MalformedFile(offset, f"a transaction that ends with {mark!r}, not with {END!r}")
    if adler32(memoryview(content)[begin : begin + length]) != checksum:
        raise MalformedFile(offset, "the checksum of a transaction differs")
    return end


def _has_complete_entry(content: bytes, offset: int) -> bool:
    """Whether there is a complete entry at `offset` with a wrong length, or a complete entry after it."""
    view = memoryview(content)
    begin = offset + ENTRY_HEAD.size
    checksum, _ = ENTRY_HEAD.unpack_from(content.ljust(begin, b"\0"), offset)

    # Try each "B" as the entry's real end. If the checksum matches there, only the length is damaged.
    checked_until = begin
    running_checksum = 1  # the initial value of Adler-32
    while (end_mark := content.find(END, checked_until)) >= 0:
        running_checksum = adler32(view[checked_until:end_mark], running_checksum)
        if running_checksum == checksum and end_mark > begin:
            return True
        checked_until = end_mark + 1
        running_checksum = adler32(END, running_checksum)

    # Look for a later entry. Each entry begins with four zero bytes: the upper half of its checksum field.
    candidate = offset
    while (candidate := content.find(b"\0\0\0\0", candidate + 1)) >= 0:
        if candidate + _MIN_ENTRY_BYTES > len(content):
            break  # no entry fits into the rest of the file
        checksum, length = ENTRY_HEAD.unpack_from(content, candidate)
        end = candidate + ENTRY_HEAD.size + length
        looks_like_entry = checksum and length > 0 and content[end : end + 1] == END
        if looks_like_entry and adler32(view[candidate + ENTRY_HEAD.size : end]) == checksum:
            return True
    return False
