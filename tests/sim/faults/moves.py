"""Membership changes by the operator, and permanent failures of disks and machines.

They are drawn in advance, as faults are (`tests.sim.faults.kinds`). The simulated operator executes each with real
requests (`tests.sim.faults.operator`). A loss is skipped if more disks would be lost than the configuration survives.
The operator does not check whether a removal leaves a quorum, because the leader must do that.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Add:
    """Add new servers with empty disks, in one change."""

    at: float
    count: int
    as_learners: bool
    late: float
    """Seconds between the request and the start of the new servers."""


@dataclass(frozen=True, slots=True)
class Mistype:
    """Add a member with an address at which there is no server."""

    at: float


@dataclass(frozen=True, slots=True)
class SwapPart:
    """Make a learner a voter; without learners, make a voter a learner."""

    at: float


@dataclass(frozen=True, slots=True)
class Remove:
    at: float
    member: int
    stops: bool
    """If true, the removed server is switched off for good. Otherwise it runs on, and faults still apply to it."""


@dataclass(frozen=True, slots=True)
class Replace:
    """Replace a member by a new server, in one change."""

    at: float
    member: int
    is_dead: bool
    """If true, the old server has failed for good. Otherwise it is stopped after its removal."""
    mistake: int | None = None
    """Member that the operator first tries to remove, instead of the old server; None for no mistake."""


@dataclass(frozen=True, slots=True)
class ReplaceAll:
    """Replace all voters by new servers, in one change."""

    at: float


@dataclass(frozen=True, slots=True)
class Return:
    """Add a removed member again."""

    at: float
    is_wiped: bool
    """With an empty disk; otherwise with the disk that it had."""


@dataclass(frozen=True, slots=True)
class Wipe:
    """A member loses its disk and restarts with an empty one and its old command, as after a reinstallation.

    The other members tell it, and it restores its data from them.
    """

    at: float
    member: int
    lasts: float
    """Seconds for which the member is down."""
    others: tuple[int, ...] = ()
    """Members that lose their disks at the same time, as long as a majority stays intact."""


@dataclass(frozen=True, slots=True)
class PutBack:
    """The disk of a member is copied while the member is stopped, and replaced by this copy later."""

    at: float
    member: int
    lasts: float
    """Seconds for which the member is down, each time."""
    age: float
    """Seconds between the two stops."""


@dataclass(frozen=True, slots=True)
class Clone:
    """A snapshot of a member's volume is started elsewhere, with other addresses."""

    at: float
    member: int
    lasts: float


@dataclass(frozen=True, slots=True)
class DamageLog:
    """A stopped member finds a part of its log damaged."""

    at: float
    member: int
    lasts: float


@dataclass(frozen=True, slots=True)
class Outage:
    """Stop as many voters at once as the configuration survives, for a long time."""

    at: float
    lasts: float


Order = Add | Mistype | SwapPart | Remove | Replace | ReplaceAll | Return
"""Moves that the simulated operator executes."""

Move = Order | Outage | Wipe | PutBack | Clone | DamageLog
