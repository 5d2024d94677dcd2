"""The four data types. An entry is the total of what one member has written to one znode.

    type       data of the znode               an entry
    Sum        a number                        how much was added, and how much was subtracted
    Highest    a number                        the highest one that was written
    Text       the current texts (`Texts`)     the new ones, and which others their writers had seen
    Element    none                            nothing but its existence

Merging does not depend on the order in which contributions of several members arrive.
"""

import re
from collections.abc import Callable
from typing import Annotated, Final, TypeAlias

import msgspec

from coord_protocol.errors import CoordError
from coord_protocol.policies import DataType

MAX_TOTAL: Final = (1 << 62) - 1
"""Highest total of an entry. An integer in msgpack has 64 bits."""

_CHANGE: Final = re.compile(rb"[+-][0-9]{1,18}").fullmatch
_NUMBER: Final = re.compile(rb"-?[0-9]{1,18}").fullmatch
_MERGED_NUMBER: Final = re.compile(rb"-?[0-9]{1,40}").fullmatch  # a sum of 2^64 entries has at most 39 digits

IsMerged: TypeAlias = Callable[[str, int], bool]
"""Function that tells whether the log contains what a writer had written up to this serial number."""


class Unsupported(CoordError):
    """The data type does not have this operation. The text says why, and what to do instead."""


class Write(msgspec.Struct, frozen=True):
    """A client's write to one znode."""

    data: bytes
    writer: str
    """Name of the member's process."""
    serial: int
    """Higher than that of the writer's previous writes."""
    seen: dict[str, int]
    """The texts that the client has seen: the newest serial number of each writer."""


class Texts(msgspec.Struct):
    """Data of a register: the current texts of each writer by serial number. Usually there is one in total."""

    current: dict[str, dict[int, str]] = {}
    replaced: dict[str, int] = {}
    """Writers whose texts up to this serial number are replaced, although the log does not contain them yet."""

    @classmethod
    def of(cls, data: bytes | None) -> "Texts":
        return _decode_texts(data) if data else cls()

    def seen(self) -> dict[str, int]:
        """Return what a client has seen that reads this register now."""
        return {writer: max(texts) for writer, texts in self.current.items()}

    def shown(self) -> bytes:
        """Return the current texts, one per line."""
        return "\n".join(sorted({text for texts in self.current.values() for text in texts.values()})).encode()


_encode: Final = msgspec.json.Encoder().encode
_decode_texts: Final = msgspec.json.Decoder(Texts).decode


Writes: TypeAlias = Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)]
"""Number of writes that an entry stands for. Decoders refuse other numbers, which no stat could contain."""


class Sum(msgspec.Struct, frozen=True, gc=False, array_like=True, tag=0):
    writes: Writes
    added: int
    subtracted: int

    @classmethod
    def after(cls, before: "Entry | None", write: Write) -> "Sum":
        """Return the entry after a write. Raises `Unsupported`."""
        old = before if isinstance(before, Sum) else cls(0, 0, 0)
        if _CHANGE(write.data) is None:
            raise Unsupported(
                f"{write.data[:30]!r} is not +N or -N with at most 18 digits: a merged counter is only added to,"
                " because an absolute value would delete what other clients add at the same time"
            )
        change = int(write.data)
        added, subtracted = old.added + max(change, 0), old.subtracted + max(-change, 0)
        if max(added, subtracted) > MAX_TOTAL:
            raise Unsupported(f"the totals of a merged counter are limited to {MAX_TOTAL}")
        return cls(old.writes + 1, added, subtracted)

    def merge(self, data: bytes | None, is_merged: IsMerged) -> bytes:
        """Return the data of the znode after merging this entry."""
        return b"%d" % (int(data or 0) + self.added - self.subtracted)


class Highest(msgspec.Struct, frozen=True, gc=False, array_like=True, tag=1):
    writes: Writes
    value: int

    @classmethod
    def after(cls, before: "Entry | None", write: Write) -> "Highest":
        if _NUMBER(write.data) is None:
            raise Unsupported(f"{write.data[:30]!r} is not a whole number with at most 18 digits")
        value = int(write.data)
        if isinstance(before, Highest):
            return cls(before.writes + 1, max(before.value, value))
        return cls(1, value)

    def merge(self, data: bytes | None, is_merged: IsMerged) -> bytes:
        return b"%d" % (max(int(data), self.value) if data else self.value)


class Text(msgspec.Struct, frozen=True, array_like=True, tag=2):
    writes: Writes
    writer: str
    texts: dict[int, str]
    """The writer's current texts by serial number. There are several if clients had not seen each other's."""
    replaced: dict[str, int]
    """Writers whose texts up to this serial number are replaced."""

    @classmethod
    def after(cls, before: "Entry | None", write: Write) -> "Text":
        try:
            text = write.data.decode()
        except UnicodeDecodeError:
            raise Unsupported("a merged register contains text in UTF-8") from None
        if "\n" in text:
            raise Unsupported("a merged register contains one line of text: each further line is another value")
        old = before if isinstance(before, Text) else cls(0, write.writer, {}, {})
        own = write.seen.get(write.writer, 0)
        texts = {serial: text for serial, text in old.texts.items() if serial > own}
        return cls(old.writes + 1, write.writer, {**texts, write.serial: text}, _highest(old.replaced, write.seen))

    def merge(self, data: bytes | None, is_merged: IsMerged) -> bytes:
        register = Texts.of(data)
        for writer, last in self.replaced.items():
            texts = register.current.pop(writer, {})
            if later := {serial: text for serial, text in texts.items() if serial > last}:
                register.current[writer] = later
        replaced = _highest(register.replaced, self.replaced)
        first = replaced.get(self.writer, 0) + 1
        if texts := {serial: text for serial, text in self.texts.items() if serial >= first}:
            register.current.setdefault(self.writer, {}).update(texts)
        register.replaced = {writer: last for writer, last in replaced.items() if not is_merged(writer, last)}
        return _encode(register)


def _highest(one: dict[str, int], other: dict[str, int]) -> dict[str, int]:
    return {writer: max(one.get(writer, 0), other.get(writer, 0)) for writer in {**one, **other}}


class Element(msgspec.Struct, frozen=True, gc=False, array_like=True, tag=3):
    writes: Writes

    @classmethod
    def after(cls, before: "Entry | None", write: Write) -> "Element":
        if write.data:
            raise Unsupported("the znodes of a merged set have no data: their names are the elements")
        return cls(1 if before is None else before.writes + 1)

    def merge(self, data: bytes | None, is_merged: IsMerged) -> bytes:
        return b""


Entry: TypeAlias = Sum | Highest | Text | Element

ENTRY_OF: Final[dict[DataType, type[Entry]]] = {
    DataType.COUNTER: Sum,
    DataType.MAXIMUM: Highest,
    DataType.REGISTER: Text,
    DataType.SET: Element,
}


def is_data_of(type_: DataType, data: bytes | None) -> bool:
    """Return whether merging entries of this type can have left `data` in a znode.

    >>> is_data_of(DataType.COUNTER, b"-12"), is_data_of(DataType.COUNTER, b"text"), is_data_of(DataType.SET, b"")
    (True, False, True)
    """
    if not data:
        return True
    if type_ is not DataType.REGISTER:
        return type_ is not DataType.SET and _MERGED_NUMBER(data) is not None
    try:
        return all(Texts.of(data).current.values())
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return False
