"""Faults that the simulator injects, one class per kind.

The faults of a run are a list that is drawn from its seed in advance (`tests.sim.generator.swarm.draw`), so that a
failing run can be reduced by leaving some out. `LEADER` stands for the member that is the leader when the fault
is injected.
"""

from dataclasses import dataclass

from coord.core.state.log.feature_levels import LATEST_FEATURE_LEVEL
from tests.sim.faults.moves import Move

NEXT_LEVEL_RAISED = f"feature level {LATEST_FEATURE_LEVEL + 1}"
"""The mark in the trace of a member that comes to `NEXT_FEATURE_LEVEL`."""
NEXT_FEATURE_LEVEL = LATEST_FEATURE_LEVEL + 1
"""Feature level of an artificial next release, which adds no feature."""

LEADER = 0
"""Used instead of a member id: the leader at the time of the fault, or the first running member if there is no leader.
"""

TURN_POINTS = (
    "wake", "send", "send half", "submit", "writing", "writing", "writing", "reply", "reply half",
    "snapshot piece", "snapshot naming", "snapshot naming", "cut",
)  # fmt: skip
"""Points of a turn at which a process can be killed. Points at which the disk can lose most are listed more often."""


@dataclass(frozen=True, slots=True)
class Kill:
    """Kill a process and restart it later. With `loses_power`, its disk also loses all data that was not synced."""

    at: float
    member: int
    lasts: float
    loses_power: bool
    point: str | None
    """Point of the next turn at which the process is killed; None: at once, between two turns."""

    start_fails_after: int | None
    """Number of disk calls after which the next start is interrupted; None: it is not interrupted."""


@dataclass(frozen=True, slots=True)
class KillAll:
    """Power failure of all servers."""

    at: float
    lasts: float


@dataclass(frozen=True, slots=True)
class Retire:
    """Let a leader transfer its leadership."""

    at: float
    member: int
    lasts: float
    stops: bool
    """The server then stops gracefully for a while, as on a stop request."""

    is_deaf: bool
    """The old leader receives no messages, so it does not learn that another member has taken over.

    It has no reason to suspect this, because it has heard from its followers until now.
    """


@dataclass(frozen=True, slots=True)
class Freeze:
    """Stop a process, as with SIGSTOP: no turn runs, messages queue up, timers fire late."""

    at: float
    member: int
    lasts: float


@dataclass(frozen=True, slots=True)
class Isolate:
    """Isolate a member: in both directions (`deaf` and `mute`), incoming only (`deaf`), or outgoing only (`mute`)."""

    at: float
    member: int
    lasts: float
    deaf: bool
    mute: bool
    holds: bool
    """If true, frames are delayed until the fault ends; otherwise connections break."""


@dataclass(frozen=True, slots=True)
class Split:
    """Split the members into two sides that cannot reach each other. `bridge` is a member that reaches both."""

    at: float
    lasts: float
    side: tuple[int, ...]
    bridge: int | None
    holds: bool


@dataclass(frozen=True, slots=True)
class CutFollowers:
    """Cut the link between two followers. Both still reach the leader."""

    at: float
    lasts: float
    holds: bool
    is_final: bool
    """The link stays cut after all other faults have ended. The cluster must answer its clients without the link."""


@dataclass(frozen=True, slots=True)
class CrashAfterHeal:
    """Isolate a member, and cut its power right after the partition has healed, while it hands over its backlog."""

    at: float
    member: int
    lasts: float
    """Seconds for which the member is isolated."""
    gap: float
    """Seconds between the healing and the crash."""
    down: float
    """Seconds for which the member is down."""
    max_bytes: int
    """Length of the longest frame that the member gets through before the crash. It hears the others in any case."""


@dataclass(frozen=True, slots=True)
class CrashAfterPolicy:
    """Cut the power of a member right after the next change of a subtree's policy."""

    at: float
    member: int
    gap: float
    """Seconds between the change and the crash."""
    down: float
    """Seconds for which the member is down."""


@dataclass(frozen=True, slots=True)
class RollBack:
    """Take a snapshot of a running member's volume. Later, all servers lose power, and the volume is rolled back.

    Unlike a copy of the directory (`tests.sim.faults.moves.PutBack`), the volume has the same files as before, so the
    member cannot notice it. As with `LoseWrites`, a majority of the other members has all of the lost entries, and no
    vote is lost.
    """

    at: float
    member: int
    age: float
    """Minimum seconds between the snapshot and the power failure."""
    down: float
    """Maximum seconds for which a server is down."""


@dataclass(frozen=True, slots=True)
class BreakLink:
    at: float
    one: int
    other: int


@dataclass(frozen=True, slots=True)
class FlipByte:
    """Change a bit in the next frame from `one` to `other`."""

    at: float
    one: int
    other: int


@dataclass(frozen=True, slots=True)
class FalseAlarm:
    """Tell a member that its link to another has broken, although it has not."""

    at: float
    member: int
    about: int


@dataclass(frozen=True, slots=True)
class SlowDisk:
    at: float
    member: int
    lasts: float
    seconds: float


@dataclass(frozen=True, slots=True)
class FailSync:
    """Let the next sync fail with EIO. The process must end, and is restarted."""

    at: float
    member: int
    lasts: float


@dataclass(frozen=True, slots=True)
class LoseWrites:
    """A member loses power, and its disk has not stored the last entries, although it had reported that it has.

    Only the leader can notice that. A vote that is lost in this way cannot be noticed, so it is not lost here.
    """

    at: float
    member: int
    lasts: float


@dataclass(frozen=True, slots=True)
class FillDisk:
    """Fill the disk, so that no file can be created."""

    at: float
    member: int
    lasts: float


@dataclass(frozen=True, slots=True)
class DamageSnapshot:
    """Kill a process and corrupt its newest snapshot while it is down. Only if it can recover from an older one."""

    at: float
    member: int
    lasts: float


@dataclass(frozen=True, slots=True)
class Upgrade:
    """Kill a member that runs this release, and restart it with `NEXT_FEATURE_LEVEL`. `Retire` covers graceful
    stops."""

    at: float
    member: int
    lasts: float


@dataclass(frozen=True, slots=True)
class ChangeRate:
    """Change the rate of a machine's clock."""

    at: float
    member: int
    rate: float


@dataclass(frozen=True, slots=True)
class SetWall:
    """Move a wall clock, and move it back after `lasts` seconds."""

    at: float
    member: int
    lasts: float
    by_ms: int


@dataclass(frozen=True, slots=True)
class CutClient:
    """Cut the connection between a client and a server, or all servers if `member` is 0 (here, 0 does not mean
    `LEADER`)."""

    at: float
    client: int
    member: int
    lasts: float


@dataclass(frozen=True, slots=True)
class BreakClient:
    """Break a client's connection. Each end may or may not be told."""

    at: float
    client: int
    tells_client: bool
    tells_server: bool


@dataclass(frozen=True, slots=True)
class PauseClient:
    """Stop all tasks and threads of a client, as with SIGSTOP."""

    at: float
    client: int
    lasts: float


LinkFault = Isolate | Split | CutFollowers | BreakLink | FlipByte | FalseAlarm

Fault = (
    Kill | KillAll | Retire | Freeze | SlowDisk | FailSync | FillDisk | LoseWrites | DamageSnapshot | Upgrade |
    ChangeRate | SetWall | CutClient | BreakClient | PauseClient | CrashAfterHeal | CrashAfterPolicy | RollBack |
    LinkFault | Move
)  # fmt: skip
