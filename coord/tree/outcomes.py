"""Outcomes of commands: the values that `Machine.apply` reports.

    int           an error code, always negative: nothing changed
    None          success without a result: delete, close_session, keep_alive, add_auth …
    Znode         set_data, set_acl: the new znode
    Created       create
    Lease         create_session, attach_session, lease_grant
    list[int]     lease_keep_alive: remaining milliseconds of each requested lease, -1 if it does not exist
    MultiDone     a multi that was applied
    MultiFailed   a multi that was refused, and why
    Refusal       a change_members that was refused, and why

The codes are plain ints, not members of `Code`, so that callers can check `type(outcome) is int`.
"""

from collections.abc import Generator
from typing import Final

import msgspec

from coord.tree.leases import Lease
from coord.tree.znode import Znode
from coord_protocol.errors import Code

UNIMPLEMENTED: Final = int(Code.UNIMPLEMENTED)
BAD_ARGUMENTS: Final = int(Code.BAD_ARGUMENTS)
NO_NODE: Final = int(Code.NO_NODE)
NO_AUTH: Final = int(Code.NO_AUTH)
BAD_VERSION: Final = int(Code.BAD_VERSION)
NO_CHILDREN_FOR_EPHEMERALS: Final = int(Code.NO_CHILDREN_FOR_EPHEMERALS)
NODE_EXISTS: Final = int(Code.NODE_EXISTS)
NOT_EMPTY: Final = int(Code.NOT_EMPTY)
SESSION_EXPIRED: Final = int(Code.SESSION_EXPIRED)
INVALID_ACL: Final = int(Code.INVALID_ACL)
RECONFIG_IN_PROGRESS: Final = int(Code.RECONFIG_IN_PROGRESS)
SESSION_MOVED: Final = int(Code.SESSION_MOVED)
QUOTA_EXCEEDED: Final = int(Code.QUOTA_EXCEEDED)
NO_LEASE: Final = int(Code.NO_LEASE)
NOT_OPERATOR: Final = int(Code.NOT_OPERATOR)
LAGS: Final = int(Code.STALE_STATE)
"""Outcome of a request for a read lease that is refused (`coord.tree.chain`). No client receives it."""


class Created(msgspec.Struct, frozen=True, gc=False):
    """Result of a create. `path` includes the number of a sequential znode. `znode` is its state right after this
    command."""

    path: str
    znode: Znode


class MultiDone(msgspec.Struct, frozen=True, gc=False):
    """Results of a multi: one (opcode, outcome) per operation, in order. A znode in it has its state right after
    that operation."""

    results: "list[tuple[int, Outcome]]"


class MultiFailed(msgspec.Struct, frozen=True, gc=False):
    """The operation at `position` (from 0), of `count`, was refused with `code`. None of the operations had an
    effect."""

    position: int
    code: int
    count: int


class Refusal(msgspec.Struct, frozen=True, gc=False):
    """Refusal of a change of members: ZooKeeper's error code, and a reason as text."""

    code: int
    text: str


Outcome = int | None | Znode | Created | Lease | list[int] | MultiDone | MultiFailed | Refusal

Steps = Generator[None, None, Outcome]
"""A long command: yields at each pause, and returns the outcome."""

STEP: Final = 32
"""Operations of a multi, or deleted znodes, between two pauses: less than a millisecond of work."""

STEP_BYTES: Final = 16 * 1024
"""Length in bytes of the commands between two pauses: at most 480 commands, which take one or two milliseconds. A
typical turn of 64 clients has no pause, which saves 10 µs."""

MAX_TOLD: Final = 1000
"""Number of watch events between two pauses: also about a millisecond. One change may cause an event for each of 10,000
clients."""
