"""The four CRDT data types. An entry is the total of the writes to one znode in one delta.

    type       data of the znode                an entry
    Sum        a number                         how much was added, and how much was subtracted
    Highest    a number                         the highest number that was written
    Text       the current texts, one per line  the new texts, and which texts their writers had seen
    Element    none                             only the number of writes

Merging does not depend on the order in which deltas of several members arrive.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Final, NamedTuple

import msgspec

from coord.core.limits import Limit
from coord_protocol.errors import CoordError
from coord_protocol.policies import DataType

MAX_TOTAL: Final = (1 << 62) - 1
"""Highest total of an entry. An integer in msgpack has 64 bits."""

MAX_SIBLINGS: Final[Annotated[int, Limit(smallest=4)]] = 32
"""Maximum number of concurrent texts in a register, as the member that accepts a write sees it."""

_ONLY_ADDITIONS: Final = (
    "a CRDT counter accepts only additions, because an absolute value would delete what other clients add at the "
    "same time"
)
_CHANGE: Final = re.compile(rb"[+-][0-9]{1,18}").fullmatch
_NUMBER: Final = re.compile(rb"-?[0-9]{1,18}").fullmatch
_MERGED_NUMBER: Final = re.compile(rb"-?[0-9]{1,40}").fullmatch  # a sum of 2^64 entries has at most 39 digits

type IsMerged = Callable[[str, int], bool]
"""Function of a writer and a serial number. It returns whether all of the writer's writes up to that number are
merged."""


class Unsupported(CoordError):
    """The data type does not have this operation. The text says why, and what to do instead."""


class Write(msgspec.Struct, frozen=True):
    """A client's write to one znode."""

    data: bytes
    writer: str
    """Name of the process that accepted the write (`DeltaId.writer`)."""
    serial: int
    """Serial number of the write (`DeltaId.serial`), which is higher than the numbers of the writer's previous
    writes."""
    seen: dict[str, int]
    """The texts that the client has seen: the newest serial number of each writer."""


class Value(NamedTuple):
    """Content of a CRDT znode."""

    data: bytes | None
    """The znode's data, in the form in which clients read it, so that it needs no conversion when the policy ends."""
    siblings: bytes | None = None
    """For a register: the write that each line of `data` comes from (`RegisterTexts`)."""


@dataclass(slots=True)
class RegisterTexts:
    """The decoded value of a register."""

    current: dict[str, dict[int, bytes]]
    """The current texts (siblings) by writer and serial number. Usually there is one in total."""
    replaced: dict[str, int]
    """Serial number by writer: the writer's texts up to that number are replaced. An entry is kept until these texts
    are merged, so that a late merge does not bring them back."""

    @classmethod
    def of(cls, value: Value) -> RegisterTexts:
        """Decode a register."""
        if value.siblings is None:
            return cls({}, {})
        lines = (value.data or b"").split(b"\n")
        current, replaced = _decode_siblings(value.siblings)
        texts = {writer: {serial: lines[line] for serial, line in own.items()} for writer, own in current.items()}
        return cls(texts, replaced)

    def value(self) -> Value:
        """Encode the register. Its data has the different texts in sorted order, one per line."""
        lines = {text: line for line, text in enumerate(sorted(set(self.all())))}
        current = {
            writer: {serial: lines[text] for serial, text in own.items()} for writer, own in self.current.items()
        }
        return Value(b"\n".join(lines), _encode_siblings((current, self.replaced)))

    def all(self) -> list[bytes]:
        """Return the current texts, including equal texts of different writes."""
        return [text for own in self.current.values() for text in own.values()]

    def seen(self) -> dict[str, int]:
        """Return the newest serial number of each writer. This describes the texts that a client sees if it reads the
        register now."""
        return {writer: max(own) for writer, own in self.current.items()}


_encode_siblings: Final = msgspec.msgpack.Encoder().encode
_decode_siblings: Final = msgspec.msgpack.Decoder(tuple[dict[str, dict[int, int]], dict[str, int]]).decode


Writes = Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)]
"""Number of writes that an entry stands for. Decoders refuse numbers that do not fit into the version of a Stat."""

AclBytes = Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)]
"""Memory that the accepting member has reserved for the znode's ACL, in case the merge creates the znode."""


class Sum(msgspec.Struct, frozen=True, gc=False, array_like=True, forbid_unknown_fields=True, tag=0):
    """Entry of a counter: the totals that one delta adds and subtracts."""

    writes: Writes
    added: int
    subtracted: int
    acl_bytes: AclBytes = 0

    @classmethod
    def after(cls, before: Entry | None, write: Write) -> Sum:
        """Return the entry that results from `before` and a write. Raises `Unsupported` if the write is invalid."""
        old = before if isinstance(before, Sum) else cls(0, 0, 0)
        if _CHANGE(write.data) is None:
            problem = f"{_quote(write.data)} is not +N or -N with at most 18 digits"
            raise Unsupported(problem if write.data.startswith((b"+", b"-")) else f"{problem}: {_ONLY_ADDITIONS}")
        change = int(write.data)
        added = old.added + max(change, 0)
        subtracted = old.subtracted + max(-change, 0)
        if max(added, subtracted) > MAX_TOTAL:
            raise Unsupported(f"the totals of a CRDT counter are limited to {MAX_TOTAL}")
        return cls(old.writes + 1, added, subtracted)

    def merge(self, value: Value, is_merged: IsMerged) -> Value:
        """Return the value of the znode after merging this entry."""
        return Value(b"%d" % (int(value.data or 0) + self.added - self.subtracted))

    def without(self, change: int) -> Sum:
        """Return the entry without additions that another delta also contains. `change` is their total."""
        return Sum(self.writes, self.added - change, self.subtracted, self.acl_bytes)


class Highest(msgspec.Struct, frozen=True, gc=False, array_like=True, forbid_unknown_fields=True, tag=1):
    """Entry of a max-register: the highest number that was written in one delta."""

    writes: Writes
    value: int
    acl_bytes: AclBytes = 0

    @classmethod
    def after(cls, before: Entry | None, write: Write) -> Highest:
        if _NUMBER(write.data) is None:
            raise Unsupported(f"{_quote(write.data)} is not a whole number with at most 18 digits")
        value = int(write.data)
        if isinstance(before, Highest):
            return cls(before.writes + 1, max(before.value, value))
        return cls(1, value)

    def merge(self, value: Value, is_merged: IsMerged) -> Value:
        return Value(b"%d" % (max(int(value.data), self.value) if value.data else self.value))


class Text(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=2):
    """Entry of a register: the texts that one delta writes, and the texts that they replace."""

    writes: Writes
    writer: str
    texts: dict[int, str]
    """The writer's current texts by serial number. There are several texts if their clients had not seen each other's
    writes."""
    replaced: dict[str, int]
    """Serial number by writer: this entry replaces the writer's texts up to that number."""
    acl_bytes: AclBytes = 0

    @classmethod
    def after(cls, before: Entry | None, write: Write) -> Text:
        try:
            text = write.data.decode()
        except UnicodeDecodeError:
            raise Unsupported("a CRDT register contains text in UTF-8") from None
        if "\n" in text:
            raise Unsupported("a CRDT register contains one line of text: each further line is another value")

        # The new text replaces the texts that the client has seen. The writer's later texts stay as siblings.
        old = before if isinstance(before, Text) else cls(0, write.writer, {}, {})
        last_seen_serial = write.seen.get(write.writer, 0)
        texts = {serial: text for serial, text in old.texts.items() if serial > last_seen_serial}
        return cls(
            old.writes + 1, write.writer, {**texts, write.serial: text}, _max_by_writer(old.replaced, write.seen)
        )

    def merge(self, value: Value, is_merged: IsMerged) -> Value:
        register = RegisterTexts.of(value)

        # Remove the texts that this entry replaces.
        for writer, last in self.replaced.items():
            texts = register.current.pop(writer, {})
            if later := {serial: text for serial, text in texts.items() if serial > last}:
                register.current[writer] = later

        # Add this entry's texts, except those that are already replaced.
        replaced = _max_by_writer(register.replaced, self.replaced)
        first = replaced.get(self.writer, 0) + 1
        if texts := {serial: text.encode() for serial, text in self.texts.items() if serial >= first}:
            register.current.setdefault(self.writer, {}).update(texts)

        # Remember a replacement only while the replaced texts can still arrive.
        register.replaced = {writer: last for writer, last in replaced.items() if not is_merged(writer, last)}
        return register.value()


def _max_by_writer(left: dict[str, int], right: dict[str, int]) -> dict[str, int]:
    return {writer: max(left.get(writer, 0), right.get(writer, 0)) for writer in {**left, **right}}


class Element(msgspec.Struct, frozen=True, gc=False, array_like=True, forbid_unknown_fields=True, tag=3):
    """Entry of an element of a set. The element is the znode's name, so the entry has no value."""

    writes: Writes
    acl_bytes: AclBytes = 0

    @classmethod
    def after(cls, before: Entry | None, write: Write) -> Element:
        if write.data:
            raise Unsupported("the znodes of a CRDT set have no data: their names are the elements")
        return cls(1 if before is None else before.writes + 1)

    def merge(self, value: Value, is_merged: IsMerged) -> Value:
        return Value(b"")


Entry = Sum | Highest | Text | Element

ENTRY_OF: Final[dict[DataType, type[Entry]]] = {
    DataType.COUNTER: Sum,
    DataType.MAXIMUM: Highest,
    DataType.REGISTER: Text,
    DataType.SET: Element,
}


def is_value_of(type_: DataType, value: Value) -> bool:
    """Return whether merging entries of this type can have left `value` in a znode.

    >>> is_value_of(DataType.COUNTER, Value(b"-12")), is_value_of(DataType.REGISTER, Value(b"text"))
    (True, False)
    """
    if type_ is DataType.REGISTER and value.siblings is not None:
        try:
            return all(RegisterTexts.of(value).current.values())
        except msgspec.MsgspecError, UnicodeDecodeError, IndexError:
            return False
    is_number = type_ in (DataType.COUNTER, DataType.MAXIMUM)
    return not value.data or (is_number and _MERGED_NUMBER(value.data) is not None)


def _quote(data: bytes) -> str:
    return repr(data[:30].decode(errors="replace"))
