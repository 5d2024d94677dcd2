"""Builds the processes of a server from their parts. This is the only module that knows all features.

The frontend and the replica know features only through interfaces (coord/docs/contributing/architecture.md). The
real server and the simulator both call these functions, so they run the same combination of parts.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from types import MappingProxyType

from coord.audit import Auditor
from coord.backends.chain.backend import ChainBackend
from coord.backends.chain.member import ChainMember
from coord.backends.crdt.backend import CrdtBackend
from coord.backends.crdt.deltas import DeltaStore
from coord.backends.crdt.departures import Departures
from coord.backends.crdt.exchange import Exchange
from coord.backends.linearizable import LinearizableBackend
from coord.backends.notifier import Notifier
from coord.config import ReplicaConfig
from coord.frontend.backend import Backend
from coord.frontend.budget import Budget
from coord.frontend.clock import TurnClock
from coord.frontend.frontend import Features, Frontend, Host
from coord.frontend.operations import OPERATIONS
from coord.frontend.router import Mounts
from coord.frontend.visibility import Viewer
from coord.raft import Stored
from coord.readers.feed import Feed
from coord.readers.link import ReaderLinks
from coord.readers.reader import Reader, Start, Uplink
from coord.readers.remote import RemoteBackend
from coord.replica.core import Core, Surroundings
from coord.replica.integrity.disk_space import DiskSpace
from coord.replica.integrity.log_comparison import LogComparison
from coord.replica.integrity.state_comparison import StateComparison
from coord.replica.leadership.priorities import Priorities
from coord.replica.leadership.tasks import LeaderTasks
from coord.replica.operations.backups import BackupRequests
from coord.replica.operations.freshness import FreshnessRequests
from coord.replica.operations.members import MemberRequests
from coord.replica.operations.proofs import ProofRequests
from coord.replica.operations.status import StatusRequests
from coord.replica.replica import Replica
from coord.replica.round_trips import RoundTrips
from coord.tree.machine import Machine
from coord.tree.policies import SubtreeKind
from coord_protocol.requests import OpCode
from coord_protocol.status import ServerStatus

NewBackend = Callable[[Machine, Notifier], Backend]
"""Creates a backend for a fixed subtree."""


@dataclass(frozen=True, slots=True)
class ReaderHooks:
    """The functions that a server with reader processes adds to its main process."""

    publish: Callable[[int], None]
    """Writes an index to the memory that the readers share: see "barrier" in `coord.readers`."""

    add_to_status: Callable[[ServerStatus], ServerStatus] = lambda status: status
    """Returns the status of the whole server, given the status of the main process."""


@dataclass(frozen=True, slots=True)
class MainProcessParts:
    """The main process of a server. The driver needs only `replica`; monitoring and tests look at the other parts."""

    replica: Replica
    disk_space: DiskSpace
    chain: ChainMember
    deltas: DeltaStore
    exchange: Exchange

    auditor: Auditor | None
    """None unless `ReplicaConfig.audit` is set."""

    feed: Feed | None
    """None for a server without readers."""


def build_server(
    config: ReplicaConfig,
    stored: Stored,
    incarnation: int,
    now: float,
    surroundings: Surroundings,
    state: Iterable[bytes] = (),
    *,
    readers: ReaderHooks | None = None,
    mounts: Mapping[str, NewBackend] = MappingProxyType({}),
) -> MainProcessParts:
    """Build the main process of a server from what its disk has stored.

    `incarnation` is higher at each start of this member. `state` has the pieces of the snapshot at `stored.snapshot`.
    `mounts` has additional backends by the path of their subtree; `build_reader` must get the same paths.
    """
    core = Core(config, stored, incarnation, now, surroundings, state)
    machine, clock = core.machine, core.clock
    links = ReaderLinks()
    notifier = Notifier(machine, None if readers is None else links.fire)

    disk_space, state_comparison = DiskSpace(core), StateComparison(core)
    chain_backend = ChainBackend(machine, clock)
    chain = ChainMember(core, chain_backend)
    deltas = DeltaStore(core, notifier, stored.values)
    exchange, crdt_backend = Exchange(core, deltas), CrdtBackend(core, deltas, disk_space)
    priorities = Priorities(core, disk_space)
    members, freshness = MemberRequests(core, priorities), FreshnessRequests(core)
    auditor = Auditor(clock, machine, surroundings.on_event) if config.audit else None

    def status(viewer: Viewer) -> ServerStatus:
        own = replica.status(viewer)
        return own if readers is None else readers.add_to_status(own)

    operations = (
        members,
        BackupRequests(core),
        ProofRequests(core),
        freshness,
        StatusRequests(machine, status),
    )
    features = Features(
        mounts=Mounts(
            by_kind=_backends_by_kind(machine, chain_backend, crdt_backend),
            by_opcode={OpCode.CRDT: crdt_backend},
            by_path={path: new_backend(machine, notifier) for path, new_backend in mounts.items()},
        ),
        gatekeeper=chain_backend,
        handlers={opcode: handler for group in operations for opcode, handler in group.handlers.items()},
        listener=auditor,
    )
    frontend = Frontend(_host_of(core, surroundings), features)
    feed = None if readers is None else Feed(core, frontend, links, chain_backend, readers.publish)
    replica: Replica = Replica(
        core,
        frontend,
        subsystems=[
            state_comparison,
            LogComparison(core),
            RoundTrips(core),
            disk_space,
            exchange,
            LeaderTasks(core, Departures(core)),
            priorities,
            chain,
            crdt_backend,
            members,
            freshness,
        ],
        apply_listeners=[state_comparison] if feed is None else [state_comparison, feed],
        turn_listener=feed,
    )
    return MainProcessParts(replica, disk_space, chain, deltas, exchange, auditor, feed)


def _host_of(core: Core, surroundings: Surroundings) -> Host:
    """Return the parts of the main process that its frontend uses."""
    return Host(
        core.config,
        core.clock,
        core.budget,
        core.machine,
        core.command_queue,
        core.read_index,
        surroundings.entropy,
        surroundings.on_event,
        core.write_latency.add,
        surroundings.kerberos,
    )


def build_reader(
    start: Start,
    machine: Machine,
    now: float,
    surroundings: Surroundings,
    published: Callable[[], int],
    *,
    on_latency: Callable[[float], None] = lambda seconds: None,
    on_status: Callable[[], None] = lambda: None,
    mounts: Iterable[str] = (),
) -> Reader:
    """Build a reader process around a copy of the main process's machine.

    `published` returns the index that `ReaderHooks.publish` has written. `on_latency` gets samples of the latency of
    writes. `on_status` is called before a status request is passed to the main process. `mounts` has the paths of the
    main process's additional backends.
    """
    config, clock = start.config, TurnClock(now)
    machine.merging.detach_listener()  # the copy must not reach the main process's deltas
    uplink = Uplink(start)
    remote = RemoteBackend(uplink.send, on_status)
    chain_backend = ChainBackend(machine, clock)
    # The main process serves all audited requests, so the end of a reader loses no record.
    delegated = {opcode for opcode, row in OPERATIONS.items() if row.needs_replica or (config.audit and row.is_audited)}
    features = Features(
        mounts=Mounts(
            by_kind=_backends_by_kind(machine, chain_backend, remote),
            by_opcode={opcode: remote for opcode in delegated if not OPERATIONS[opcode].is_independent},
            by_path=dict.fromkeys(mounts, remote),
        ),
        gatekeeper=chain_backend,
        handlers={opcode: remote.serve_at_once for opcode in delegated if OPERATIONS[opcode].is_independent},
    )
    budget, batch_budget = (Budget(surroundings.stopwatch, config.turn_budget) for _ in range(2))
    host = Host(
        config,
        clock,
        budget,
        machine,
        uplink.command_queue,
        uplink.waiters,
        surroundings.entropy,
        surroundings.on_event,
        on_latency,
        surroundings.kerberos,
    )
    return Reader(start, host, Frontend(host, features), uplink, remote, chain_backend, published, batch_budget)


def _backends_by_kind(machine: Machine, chain: Backend, crdt: Backend) -> Mapping[SubtreeKind, Backend]:
    return {SubtreeKind.LINEARIZABLE: LinearizableBackend(machine), SubtreeKind.CHAIN: chain, SubtreeKind.CRDT: crdt}
