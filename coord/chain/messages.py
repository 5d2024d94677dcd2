"""Messages between the processes of a chain, and between them and the leader."""

from collections.abc import Collection
from typing import Annotated, Final, NamedTuple, TypeAlias

import msgspec

Number: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=(1 << 62) - 1)]
"""Decoders refuse other numbers, which no stat could contain."""


class Process(NamedTuple):
    """One start of a member."""

    member: int
    incarnation: int


Order: TypeAlias = tuple[Process, ...]
"""Processes of a chain, from the head to the tail."""

NONE: Final = -1
"""Instead of a version, for a process that has lost data."""

UNUSABLE: Final = -1
"""Instead of `Update.last`, for data that must be replaced or is not stored yet."""


class Chain(NamedTuple):
    """A version of the chain, as the log defines it."""

    version: int = 0
    order: Order = ()
    quorum: int = 1
    """Number of processes that `order` must have to commit writes: a majority of the voters, plus its learners."""
    joined: tuple[int, ...] = ()
    """For each process of `order`, the version since which it is in the chain without a gap."""

    def joined_in(self, process: Process) -> int:
        """Return the version since which a process is in the chain; the next version if it is not."""
        return dict(zip(self.order, self.joined, strict=False)).get(process, self.version + 1)

    def next_version(self, order: Order, voters: Collection[int]) -> "Chain":
        """Return the version that follows this one."""
        learners = [process for process in order if process.member not in voters]
        quorum = len(voters) // 2 + 1 + len(learners)
        return Chain(self.version + 1, order, quorum, tuple(map(self.joined_in, order)))


encode: Final = msgspec.msgpack.Encoder().encode
decode_chain: Final = msgspec.msgpack.Decoder(Chain).decode


class Write(msgspec.Struct, frozen=True, array_like=True):
    """Commands of one process's clients, in the format of the log."""

    block: bytes
    """See `coord.tree.commands`. It has the process and the numbers of the commands, so it is applied once."""
    roots: list[str]
    """Roots of the subtrees that the commands write to."""
    paths: list[str]
    """Znodes that they may change."""
    zxid: Number = 0
    """Last index of the log that the process had applied. The head waits for it, so it knows the same sessions."""


class Update(msgspec.Struct, frozen=True, array_like=True):
    """A write in the chain's history."""

    number: Number
    """Index of its first command. There are gaps: the head's last zxid is always lower."""
    last: Number
    """Index of its last command."""
    before: Number
    """`last` of the previous update; 0 for none."""
    wall_ms: Number
    """The head's wall clock, for ctime and mtime."""
    write: Write


class Enter(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """Writes for the head."""

    version: int
    writes: list[Write]


class Report(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Tells the predecessor what the sender has."""

    version: int
    received: int
    """`Update.last` of the last update; -1 if its data is not of the previous version, and must be replaced."""
    committed: int
    asks: bool
    """Whether the predecessor should send what is missing. It answers each such report."""


class Down(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Updates for the successor, in order."""

    version: int
    updates: list[Update]
    is_answer: bool
    """Whether this answers a `Report`: then the receiver has everything that the sender had."""
    state: bytes = b""
    """Data that replaces the receiver's, before `updates`."""
    applied: Number = 0
    """`Update.last` of the last update in `state`."""


class Ask(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Asks the tail for its last committed update."""

    version: int
    question: int


class Told(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Answer to `Ask`."""

    version: int
    question: int
    committed: int


class Renew(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """Asks the leader for a lease."""

    number: int
    incarnation: Number
    version: int
    """Newest version that the sender knows."""
    complete_in: int
    """Last version in which the sender had all data; 0 if it never had any, NONE if its data is lost."""
    received: int
    """`Update.last` of the last update on its disk; UNUSABLE until the disk has `complete_in` and its data."""


class Granted(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Answer to `Renew`."""

    number: int


ChainMessage: TypeAlias = Enter | Report | Down | Ask | Told | Renew | Granted
