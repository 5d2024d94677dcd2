"""The writes that one process has accepted since its previous delta, in a form that is stored, sent and merged."""

from collections.abc import Iterator
from typing import Annotated, Final, NamedTuple

import msgspec

from coord.core.limits import Limit
from coord.core.state.subtrees.crdt.entries import Entry

MAX_ENTRIES: Final[Annotated[int, Limit(smallest=4)]] = 50_000
"""Maximum number of znodes in a delta, which is merged as one command. A full delta still takes writes to the znodes
that it contains."""

MAX_ADDITIONS: Final[Annotated[int, Limit(smallest=4)]] = 50_000
"""Maximum number of additions in a delta whose clients may lack the reply. A delta is decoded in one turn."""

MAX_DELTA_BYTES: Final[Annotated[int, Limit(is_scaled=True)]] = 8 * 1024 * 1024
"""Maximum bytes of a delta with several writes. A command that is too long for the log would never be merged."""

MAX_UNACKNOWLEDGED: Final[Annotated[int, Limit(smallest=2)]] = 1000
"""Maximum number of unacknowledged additions of one client: additions that it has sent, counted from the oldest one
whose reply it lacks."""

MAX_CLIENTS: Final[Annotated[int, Limit(smallest=16)]] = 100_000
"""Number of connections whose last additions the state remembers. An addition that a client sends again counts twice if
this many other connections add between the merges of its two copies."""

VERSION_BITS: Final = 32
"""Number of low bits of a serial number that contain the version of the delta: the number of its writes so far. The
higher bits contain the number of the delta."""

_Number = Annotated[int, msgspec.Meta(ge=0, le=(1 << 62) - 1)]
"""A number that fits into a key on the disk. Decoders refuse other numbers."""


class DeltaId(NamedTuple):
    """Identifies a delta by member, process and sequence number."""

    member: Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)]
    process: _Number
    """Random id of the process. The incarnation would not be unique: it can repeat on an old copy of a disk, in a
    restored cluster, or if the clock is wrong."""
    number: _Number
    """Sequence number of the delta: 1, 2, 3, … for each process."""

    @classmethod
    def first(cls, member: int, incarnation: int, random: bytes) -> DeltaId:
        """Return the id of a process's first delta."""
        return cls(member, (incarnation + int.from_bytes(random)) % (1 << 62), 1)

    @property
    def writer(self) -> str:
        """Name of the process that writes this delta, unique in the cluster."""
        return f"{self.member}.{self.process:x}"

    def serial(self, version: int) -> int:
        """Return the serial number of the write that leads to this version of the delta."""
        assert version < 1 << VERSION_BITS, "serial numbers of different deltas do not overlap"
        return self.number << VERSION_BITS | version


def number_of(serial: int) -> int:
    """Return the number of the delta that contains the write with this serial number."""
    return serial >> VERSION_BITS


class Addition(msgspec.Struct, frozen=True, gc=False, array_like=True, forbid_unknown_fields=True):
    """An addition to a counter that the client may send again."""

    path: str
    change: int
    writes: _Number
    """Value of `Sum.writes` in the counter's entry after this addition."""
    version: _Number
    """Version of the delta after this addition."""


class Additions(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """The additions of one connection whose replies the client may not have received. The client may send these
    additions again, also to another member. After such a reconnect it uses a new id for new additions."""

    first: _Number
    """The client has the replies to all additions with lower numbers."""

    unacknowledged: dict[_Number, Addition]
    """The additions whose replies the client may lack, by the number that the client gave them."""

    def joined(self, newer: Additions) -> Additions:
        """Return the additions of both records, without those whose replies the client has."""
        first = max(self.first, newer.first)
        both = self.unacknowledged | newer.unacknowledged
        return Additions(first, {number: addition for number, addition in both.items() if number >= first})


class Delta(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """The writes of one process that one command merges into the tree."""

    id: DeltaId

    entries: dict[str, Entry] = {}
    """Totals by path."""

    additions: dict[bytes, Additions] = {}
    """Unacknowledged additions by the random id of the client's connection."""

    def counted(self, client: bytes) -> Iterator[tuple[int, Addition]]:
        """Yield the number and the record of each unacknowledged addition of a client that the delta's entries include.
        In a delta that is only partly transferred, an addition may have arrived before its entry."""
        if (additions := self.additions.get(client)) is not None:
            for number, addition in additions.unacknowledged.items():
                entry = self.entries.get(addition.path)
                if entry is not None and entry.writes >= addition.writes:
                    yield number, addition


encode: Final = msgspec.msgpack.Encoder().encode


class DeltaChanges(msgspec.Struct, frozen=True, array_like=True):
    """Some entries and additions of a delta: the effect of one write, or the content of one message."""

    id: DeltaId
    entries: dict[str, tuple[_Number, Entry]]
    """Entries by path, each with the version of the delta at its last write. The higher version replaces the lower."""
    additions: dict[bytes, Additions]


class DeltaPart(msgspec.Struct, frozen=True, array_like=True):
    """A part of a delta that one member sends to another. The sender numbers the changes of its copy of the delta by
    position; this part has the changes after the position `after`, up to `last`."""

    after: _Number
    last: _Number
    changes: DeltaChanges


class MergedAdditions:
    """Records which additions are merged, as long as their client may still send them again. Replicated."""

    def __init__(self) -> None:
        self.table: dict[bytes, tuple[int, bytes]] = {}
        """For each client: `Additions.first`, and a bitmap in which bit i is set if addition `first + i` is merged. The
        client with the oldest merge comes first, and is forgotten first."""

    def first(self, client: bytes) -> int:
        """Return the number below which the client has all replies."""
        return self.table.get(client, (0, b""))[0]

    def has(self, client: bytes, number: int) -> bool:
        """Return whether this addition is recorded as merged. False for numbers below `first`, which are forgotten."""
        first, bits = self.table.get(client, (0, b""))
        return number >= first and bool(int.from_bytes(bits) >> (number - first) & 1)

    def add(self, client: bytes, first: int, numbers: list[int]) -> None:
        """Record a client's additions `numbers` as merged. The client has the replies to all numbers below `first`."""
        old_first, old_bits = self.table.pop(client, (0, b""))
        # A client has at most `MAX_UNACKNOWLEDGED` additions without a reply, so it does not send older additions
        # again.
        first = max(old_first, first, max(numbers, default=0) - MAX_UNACKNOWLEDGED + 1)
        bits = int.from_bytes(old_bits) >> (first - old_first)
        for number in numbers:
            if number >= first:
                bits |= 1 << (number - first)
        self.table[client] = first, bits.to_bytes((bits.bit_length() + 7) // 8)
        if len(self.table) > MAX_CLIENTS:
            del self.table[next(iter(self.table))]
