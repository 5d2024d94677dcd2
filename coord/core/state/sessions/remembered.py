"""The outcomes of numbered writes, which a session keeps until its client has them (`coord_protocol.numbering`).

An outcome is never dropped to make room, because its client could then not tell whether the write has happened. A
write is therefore refused before it is applied if its outcome might not fit.
"""

from collections.abc import Iterator
from typing import Annotated, Final

import msgspec

from coord_protocol.numbering import MAX_PENDING_BYTES, MAX_PENDING_WRITES, OUTCOME_BYTES, SMALL_OUTCOMES_BYTES

MAX_SESSION_BYTES: Final = 5 * MAX_PENDING_BYTES
"""Memory for the outcomes of one session. A client that keeps the protocol's limits for pending writes needs less."""

MAX_SESSION_OUTCOMES: Final = 2 * MAX_PENDING_WRITES
"""Number of outcomes of one session. A recall looks at each of them without a pause."""

MAX_TOTAL_BYTES: Final = 256 * 1024 * 1024
"""Memory for the outcomes of all sessions. Above it, each session gets only `SMALL_OUTCOMES_BYTES`."""

_SHRINKING_SHARES: Final = ((3 / 4, 512 * 1024), (1, 32 * 1024))
"""Limits for the outcomes of one session while memory is scarce, as (fraction, bytes). When all outcomes fill more than
half of `MAX_TOTAL_BYTES`, a session may keep 512 KiB; above three quarters, 32 KiB. Otherwise a few sessions that never
acknowledge could take the memory that the writes of ordinary sessions need."""

_Int64 = Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]


class Remembered(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The outcome of one write. It is stored as its reply, so that it keeps no old znode in memory."""

    number: _Int64
    zxid: _Int64
    code: Annotated[int, msgspec.Meta(ge=-(2**31), le=0)]
    body: bytes

    touches_chain: bool
    """Whether a reply with this outcome must wait for the chain: see `Indexes.touches_chain`."""

    @property
    def size(self) -> int:
        """Memory in bytes."""
        return OUTCOME_BYTES + len(self.body)


class SessionOutcomes(msgspec.Struct, gc=False):
    """The remembered outcomes of one session. Only `OutcomeMemory` changes them."""

    kept: list[Remembered] = []
    """The outcomes in the order of the log."""

    size: int = 0
    """Memory of the outcomes in bytes."""

    def has_number_or_later(self, number: int) -> bool:
        """Return whether the write with this number, or a later write, has an outcome."""
        return bool(self.kept) and self.kept[-1].number >= number

    def __iter__(self) -> Iterator[Remembered]:
        return iter(self.kept)

    def __len__(self) -> int:
        return len(self.kept)


class OutcomeMemory:
    """Adds and forgets the outcomes of all sessions, and limits their memory."""

    def __init__(self) -> None:
        self.size = 0
        """Memory of all outcomes in bytes."""

    def has_room(self, outcomes: SessionOutcomes) -> bool:
        """Return whether a session may make a write with an outcome of any size."""
        is_within_own_limits = outcomes.size < MAX_SESSION_BYTES and len(outcomes.kept) < MAX_SESSION_OUTCOMES
        return is_within_own_limits and self.size < MAX_TOTAL_BYTES / 2

    def max_body_bytes_when_scarce(self, outcomes: SessionOutcomes) -> int:
        """Return the length of the longest body that a session without `has_room` may still add."""
        shares = (share for fraction, share in _SHRINKING_SHARES if self.size < fraction * MAX_TOTAL_BYTES)
        share = next(shares, SMALL_OUTCOMES_BYTES) if len(outcomes.kept) < MAX_SESSION_OUTCOMES else 0
        return share - outcomes.size - OUTCOME_BYTES

    def add(self, outcomes: SessionOutcomes, outcome: Remembered) -> None:
        size = outcome.size
        outcomes.kept.append(outcome)
        outcomes.size += size
        self.size += size

    def acknowledge(self, outcomes: SessionOutcomes, number: int) -> None:
        """Forget the outcomes with numbers below `number`, which the client has received."""
        count = size = 0
        for outcome in outcomes.kept:
            if outcome.number >= number:
                break
            count += 1
            size += outcome.size
        del outcomes.kept[:count]
        outcomes.size -= size
        self.size -= size

    def forget_all(self, outcomes: SessionOutcomes) -> None:
        """Forget the outcomes of a session that has ended."""
        self.size -= outcomes.size
        outcomes.kept = []
        outcomes.size = 0
        assert self.size >= 0, "the memory of an outcome is released once"
