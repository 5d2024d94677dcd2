"""Recognize recipes by the names of their znodes.

A server knows which znodes belong to which session or lease, but it does not know recipes. Recipes are conventions of
the clients. In this table, N is a sequence number, and HEX stands for 32 hexadecimal digits:

               coord, kazoo                     Curator                               others
    lock       HEX__lock__N, HEX__rlock__N      …-lock-N, …__WRIT__N, …__READ__N      write-N, read-N, x-<session>-N
    election   coord: as lock, `ELECTION_MARK`  …-latch-N                             n_N, election-N, candidate-N
    semaphore  HEX; queue in <path>-__lock__    leases/…-lease-N; queue in locks/
    group      HEX__party__, HEX-<name>
    item       coord: item-<priority>-N/claim-<token>

The first znode in a queue holds a lock. Shared locks are held together, as long as no exclusive lock is in front of
them. kazoo's `Election` and Curator's `LeaderSelector` create the same znodes as their locks, so they appear as locks.
"""

import re
from collections.abc import Iterable
from enum import StrEnum
from typing import Final

from coord_client.recipes.election import ELECTION_MARK
from coord_client.recipes.party import PARTY_PATTERN
from coord_protocol.paths import SEQUENCE_DIGITS, sequence_of, split
from coord_protocol.queues import CLAIM_PREFIX, is_item_name

# The children of Curator's semaphore that have its permits and its queue.
CURATOR_PERMITS: Final = "leases"
CURATOR_QUEUE: Final = "locks"

_NUMBER: Final = rf"-?[0-9]{{{SEQUENCE_DIGITS}}}$"
_WORD: Final = r"(?<![a-z])"  # start of a word: "block-" is no "lock-"

is_shared = re.compile(rf"(?:__rlock__|__READ__|{_WORD}read-){_NUMBER}").search
is_permit = re.compile(r"[0-9a-f]{32}").fullmatch
is_curator_permit = re.compile(rf"{_WORD}lease-{_NUMBER}").search
is_party_member = re.compile(rf"[0-9a-f]{{32}}(?:{PARTY_PATTERN}|-)").match
_is_claim_name = re.compile(rf"{CLAIM_PREFIX}[0-9]+").fullmatch
is_permit_count = re.compile(rb"[0-9]{1,9}").fullmatch
_is_exclusive = re.compile(rf"(?:__lock__|__WRIT__|{_WORD}(?:lock[-_]?|write-|x-[0-9]+-)){_NUMBER}").search
_is_candidate = re.compile(rf"{_WORD}(?:n_|(?:latch|election|candidate|leader)[-_]?){_NUMBER}").search
_is_negative = re.compile(r"(?:-|__)-[0-9]+$").search
_has_election_mark = re.compile(rf"(?:_c_)?{ELECTION_MARK}").match


class HoldingKind(StrEnum):
    """Kind of thing that a session or lease holds."""

    LOCK = "lock"
    """Lock or read/write lock. The elections of kazoo and Curator look like locks."""

    ELECTION = "election"
    """Election of this client library."""

    SEMAPHORE = "semaphore"
    """Semaphore, whose permits can have several holders."""

    GROUP = "group"
    """Membership directory: a party, or the instances of a service."""

    ITEM = "item"
    """Item of a queue, which a consumer has taken."""

    ZNODE = "znode"
    """Ephemeral znode that belongs to no known recipe."""

    LEASE = "lease"
    """Lease, or one of its znodes that belongs to no known recipe."""

    SESSION = "session"
    """Session without znodes. It holds nothing."""


def number_of(name: str) -> int:
    """Return the sequence number in a name, or 0. A znode that was imported from ZooKeeper can have a negative one."""
    number = sequence_of(name) or 0
    return -number if _is_negative(name) else number


def is_queued(name: str) -> bool:
    """Return whether a znode with this name is a contender for a lock or in an election."""
    return sequence_of(name) is not None and bool(_is_exclusive(name) or is_shared(name) or _is_candidate(name))


def is_claim(znode: str) -> bool:
    """Return whether the znode with this path shows that a consumer holds an item of a queue."""
    parent, name = split(znode)
    return bool(_is_claim_name(name) and is_item_name(split(parent)[1]))


def kind_of_queue(names: Iterable[str]) -> HoldingKind:
    """Return whether the contenders with these names form an election or a lock."""
    is_election = any(_has_election_mark(name) or _is_candidate(name) for name in names)
    return HoldingKind.ELECTION if is_election else HoldingKind.LOCK


def has_identifier(name: str) -> bool:
    """Return whether a znode with this name belongs to a recipe, which stores the name of the owner as its data."""
    return bool(is_queued(name) or is_permit(name) or is_curator_permit(name) or is_party_member(name))


def identifier_in(data: bytes) -> str:
    """Return the name that a contender has stored as its data, or "" if the data is binary."""
    try:
        return data.decode().strip()
    except UnicodeDecodeError:
        return ""
