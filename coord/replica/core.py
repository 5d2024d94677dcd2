"""The parts that every member has, whatever its features are. `coord.assembly` builds the features on top of them."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from coord.config import ReplicaConfig
from coord.durations import Durations
from coord.frontend.budget import Budget
from coord.frontend.clock import TurnClock
from coord.frontend.command_queue import CommandQueue
from coord.frontend.inputs import NewKerberosExchange
from coord.frontend.read_index import ReadIndexWaiters
from coord.raft import Raft, Stored
from coord.raft.types import BEGINNING
from coord.replica.command_sender import CommandSender
from coord.replica.events import Event
from coord.replica.reporter import Reporter
from coord.replica.snapshots.installer import SnapshotInstaller
from coord.replica.snapshots.writer import SnapshotWriter
from coord.replica.subsystem import Outbox, Schedule
from coord.tree.leases import EndedLease
from coord.tree.machine import Machine
from coord.tree.snapshots import Loader
from coord.tree.watches import Watches


@dataclass(frozen=True, slots=True)
class Surroundings:
    """Everything that a member takes from the outside world apart from its inputs. The simulator replaces all of it."""

    jitter: Callable[[], float]
    """Returns a random number in [0, 1), for election timeouts."""

    entropy: Callable[[int], bytes]
    """Returns the given number of unpredictable bytes, for secrets."""

    stopwatch: Callable[[], float] = lambda: 0.0
    """Returns seconds since any fixed time. The `Budget` of a turn is measured with it."""

    on_event: Callable[[Event], None] = lambda event: None
    """Gets the events for the server's log."""

    on_ended: Callable[[Sequence[EndedLease], int], None] = lambda ended, at_ms: None
    """Gets the sessions and leases that have ended, with the leader's wall clock in ms: see `EventLog.add_ended`."""

    kerberos: NewKerberosExchange | None = None
    """Begins a client's Kerberos login; None if the server has no keytab."""


class Core:
    """Raft and the state machine of one member, as its disk has stored them, with the parts that connect the two."""

    def __init__(
        self,
        config: ReplicaConfig,
        stored: Stored,
        incarnation: int,
        now: float,
        surroundings: Surroundings,
        state: Iterable[bytes],
    ) -> None:
        """`incarnation` is higher at each start of this member. `state` has the pieces of the snapshot at
        `stored.snapshot`."""
        on_event = surroundings.on_event
        self.config = config
        self.surroundings = surroundings
        self.clock = clock = TurnClock(now)
        self.started_at = now
        self.budget = Budget(surroundings.stopwatch, config.turn_budget)
        self.machine = machine = Machine(Watches(), config.feature_level, config.limits.watch_history_bytes)
        if stored.snapshot != BEGINNING:
            loader = Loader(config.feature_level)
            for piece in state:
                loader.add(piece)
            machine.adopt(loader.finish())
            assert machine.applied_index == stored.snapshot.index, "the pieces belong to the stored snapshot"
            stored = replace(stored, membership=machine.members.membership)
        self.raft = raft = Raft(config.raft, stored, now, surroundings.jitter)
        self.command_queue = queue = CommandQueue(raft.member, incarnation, config.max_outstanding_bytes)
        self.read_index = ReadIndexWaiters()
        self.snapshots = SnapshotWriter(config, raft, machine, stored.snapshot, on_event)
        self.installation = SnapshotInstaller(config, raft, on_event)
        self.outbox = Outbox()
        self.schedule = Schedule(clock)
        check_budget = Budget(surroundings.stopwatch, config.turn_budget)
        self.sender = CommandSender(
            config,
            clock,
            raft,
            machine,
            queue,
            self.snapshots,
            self.schedule,
            check_budget,
            surroundings.entropy,
            on_event,
        )
        self.reporter = Reporter(clock, raft, machine, on_event, surroundings.on_ended)
        self.write_latency = Durations()
        """Seconds from the arrival of a write to the turn that answers it; about one sample for each entry batch."""
        self.log_writes = Durations()
        """Seconds that each write to the log on disk took, including its sync. The disk adds the values."""
