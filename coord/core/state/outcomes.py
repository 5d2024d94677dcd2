"""Outcomes of commands: the values that `Machine.apply` reports.

    Code            the command was refused with this error: nothing changed
    None            success without a result: delete, close_session, keep_alive, add_auth …
    Znode           set_data, set_acl: the new znode
    Created         create, contend
    GaveUp          a contend with `gives_up` that did not get the lock
    Lease           create_session, attach_session
    LeaseResponse   acquire_lease, renew_lease, take_over_lease
    Claimed         claim; None if no item was free
    Recalled        recall
    str             add, in a multi: the number before the addition
    MultiDone       a multi that was applied
    MultiFailed     a multi that was refused, and why
    MembersRefusal  a change_members that was refused, and why

Test for an error with `type(outcome) is Code`.
"""

from collections.abc import Generator
from typing import Annotated, Final

import msgspec

from coord.core.limits import Limit
from coord.core.state.sessions.leases import Lease
from coord.core.state.sessions.remembered import Remembered
from coord.core.state.znodes.znode import Znode
from coord_protocol.errors import Code
from coord_protocol.leases import LeaseResponse

READ_LEASE_REFUSED: Final = Code.STALE_STATE
"""Outcome of a refused request for a read lease (`coord.core.state.subtrees.chain`). No client receives it."""

UNKNOWN_COMMAND: Final = Code.UNIMPLEMENTED
"""Outcome of a command, or of an operation of a multi, whose body the active feature level cannot decode."""

DISKS_FULL: Final = "the disks of most servers are full; an operator must make room, and `coord doctor` names the disks"
"""Reason for `QUOTA_EXCEEDED` while the leader refuses the commands that need space."""


class Created(msgspec.Struct, frozen=True, gc=False):
    """Result of a create. `path` includes the number of a sequential znode. `znode` is its state right after this
    command."""

    path: str
    znode: Znode


class GaveUp(msgspec.Struct, frozen=True, gc=False):
    """Result of a try-lock that has found another holder: see `LockStatusResponse`."""

    holder_name: str


class Claimed(msgspec.Struct, frozen=True, gc=False):
    """Result of a claim that has found an item: see `ClaimResponse`."""

    path: str
    attempt: int
    data: bytes | None
    error: str


class Recalled(msgspec.Struct, frozen=True, gc=False):
    """Result of a recall: the outcomes that the session remembers."""

    outcomes: tuple[Remembered, ...]


class MultiDone(msgspec.Struct, gc=False):
    """Results of a multi: one (opcode, outcome) per operation, in order. A znode in an outcome has its state right
    after that operation."""

    results: list[tuple[int, Outcome]]

    body: bytes | None = None
    """Cache of `multi_body`: the state remembers the reply to a numbered multi, and the client's server sends it."""


class MultiFailed(msgspec.Struct, frozen=True, gc=False):
    """Result of a refused multi with `count` operations: the operation at `position` (from 0) was refused with `code`.
    No operation had an effect."""

    position: int
    code: Code
    count: int


class MembersRefusal(msgspec.Struct, frozen=True, gc=False):
    """Refusal of a change of members: ZooKeeper's error code, and a reason as text."""

    code: Code
    text: str


Outcome = (
    Code
    | None
    | Znode
    | Created
    | GaveUp
    | Lease
    | LeaseResponse
    | str
    | Claimed
    | Recalled
    | MultiDone
    | MultiFailed
    | MembersRefusal
)

Steps = Generator[None, None, Outcome]
"""A generator that applies a long command: it yields at each pause, and returns the outcome."""

STEP: Final[Annotated[int, Limit(smallest=1)]] = 32
"""Number of a multi's operations, or of deleted znodes, between two pauses: less than a millisecond of work."""

STEP_BYTES: Final[Annotated[int, Limit(smallest=1)]] = 16 * 1024
"""Bytes of commands between two pauses. Each command counts as its body plus `COMMAND_BYTES`, so a step has at most
about 450 writes, which take one or two milliseconds. A typical turn of 64 clients has no pause, which saves 10 µs."""

COMMAND_BYTES: Final = 29
"""The work for a command with an empty body, as a number of bytes of `STEP_BYTES`."""

MAX_EVENTS_PER_STEP: Final[Annotated[int, Limit(smallest=1)]] = 1000
"""Number of watch events between two pauses: also about a millisecond. One change may cause an event for each of 10,000
clients."""


def ignore_outcome(zxid: int, outcome: Outcome) -> None:
    """The receiver for a command whose outcome no client waits for."""
