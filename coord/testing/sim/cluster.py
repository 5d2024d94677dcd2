"""Simulated cluster: its servers, the machines of its clients, and the network between them."""

from collections.abc import Callable, Iterable
from random import Random
from typing import Final

from coord.core.config import (
    MAX_FRAME_BYTES,
    MAX_HISTORY_BYTES,
    MAX_WAITING_BYTES,
    HistorySettings,
    Limits,
    ReplicaConfig,
    SnapshotSettings,
    TimingSettings,
)
from coord.core.raft.config import Config as RaftConfig
from coord.core.raft.membership import MemberInfo
from coord.core.raft.types import MemberId
from coord.core.state.history.change_history import MEMORY_BYTES
from coord.core.state.znodes.watches import MAX_WATCH_BYTES
from coord.server.storage.store import Store
from coord.testing.sim.environment import SimulatedEnvironment
from coord.testing.sim.hosts import Host, client_address_of
from coord.testing.sim.network.links import NetworkProfile, SimulatedLinks
from coord.testing.sim.network.streams import Streams
from coord.testing.sim.observer import Observe
from coord.testing.sim.profile import LEASE_DRIFT, ClusterProfile
from coord.testing.sim.servers.process import Process
from coord.testing.sim.servers.server import Server
from coord.testing.sim.timing.clock import MachineClock, Timeline
from coord.testing.sim.timing.scheduler import Scheduler
from coord.testing.sim.trace import Trace

MAX_START_DELAY: Final = 0.1
"""Seconds within which all initial members start."""

WALL_START_MS: Final = 1_700_000_000_000
"""True wall time at the start of a simulation, in milliseconds since 1970."""

MAX_WALL_ERROR_MS: Final = 5000
"""Maximum difference between a server's wall clock and the true wall time."""


def peer_address_of(member: MemberId) -> str:
    """Return the address of a member for other members. The simulated network does not use it for routing."""
    return f"10.2.0.{member}:2281"


class SimulatedCluster:
    """All machines of one simulation. The constructor creates the initial members, and `start` starts them."""

    def __init__(
        self,
        profile: ClusterProfile,
        timeline: Timeline,
        rng: Random,
        trace: Trace,
        *,
        observe: Observe | None = None,
    ) -> None:
        self.profile = profile
        links = SimulatedLinks(timeline, rng, trace, profile.network)
        streams = Streams(timeline, rng, profile.client_delay, profile.split_probability)
        self.environment = SimulatedEnvironment(timeline, rng, trace, links, streams, profile.hardware)
        self.initial_members = tuple(MemberId(number) for number in range(1, profile.members + 1))
        self.servers: dict[MemberId, Server] = {}
        """All servers that have ever existed, including removed ones."""
        self.hosts: dict[int, Host] = {}
        """Machines of the clients, by number."""
        self._observe = observe
        for member in self.initial_members:
            self.add_server(member, self.initial_members)

    def add_server(self, member: MemberId, initial_members: tuple[MemberId, ...]) -> Server:
        """Create a server with an empty disk, without starting it. For `initial_members`, see `Server`."""
        environment = self.environment
        rng = environment.rng
        clock = MachineClock(
            environment.timeline,
            rate=rng.uniform(*self.profile.rates),
            origin=rng.uniform(0, 1e6),
            wall_ms=self.profile.wall_start_ms or WALL_START_MS + rng.randint(-MAX_WALL_ERROR_MS, MAX_WALL_ERROR_MS),
        )
        server = Server(member, environment, clock, initial_members, self._configure, self._observe)
        self.servers[member] = server
        return server

    def add_host(self, number: int, scheduler: Scheduler, resolve: Callable[[int], MemberId] = MemberId) -> Host:
        """Create the machine of a client. For `resolve`, see `Host`."""
        host = self.hosts[number] = Host(number, self.environment, scheduler, resolve)
        return host

    def start(self) -> None:
        """Start each server after a short random delay."""
        for server in self.servers.values():
            self.environment.timeline.after(self.environment.rng.uniform(0, MAX_START_DELAY), server.start)

    def leader(self) -> Process | None:
        """Return the running leader of the newest term, or None if no running server considers itself the leader."""
        leading = [
            server.process
            for server in self.servers.values()
            if server.process is not None and server.process.replica.raft.is_leader
        ]
        return max(leading, key=lambda process: process.replica.raft.term, default=None)

    def heal(self, keep_cut: Iterable[tuple[MemberId, MemberId]] = ()) -> None:
        """End all faults, and start the servers that are down. The links in `keep_cut` (sender, receiver) stay cut."""
        links = self.environment.links
        self.environment.log("all faults heal")
        links.heal_all(NetworkProfile())
        for sender, receiver in keep_cut:
            links.cut(sender, receiver, holds=True)
        self.environment.streams.heal_all()
        for server in self.servers.values():
            server.heal()
        for host in self.hosts.values():
            host.resume()

    def _configure(self, server: Server, store: Store) -> ReplicaConfig:
        """Return the configuration of a new process of `server`, which has recovered `store`."""
        profile = self.profile
        member = server.member
        raft = RaftConfig(
            member=member,
            voters=server.initial_members,
            infos=tuple(
                MemberInfo(initial_member, peer_address_of(initial_member)) for initial_member in server.initial_members
            ),
            incarnation=store.incarnation,
            avoids_leadership=member in profile.avoid_leadership,
            pre_vote_interval=profile.heartbeat,
            max_append_bytes=profile.append_bytes,
            max_inflight_appends=profile.appends_in_flight,
            max_inflight_bytes=profile.inflight_bytes,
            max_committed_entries=profile.entries_per_turn,
        )
        timing = TimingSettings(
            heartbeat=profile.heartbeat,
            election=profile.election_timeout,
            max_clock_drift=LEASE_DRIFT,
            tick=profile.tick,
            min_session=0.1,
            member_change_timeout=profile.member_change_timeout,
            prune=10 * profile.heartbeat,
        )
        # Pass the defaults explicitly: a test may patch these constants, which would not change the fields' defaults.
        limits = Limits(
            max_frame_bytes=MAX_FRAME_BYTES,
            max_waiting_bytes=MAX_WAITING_BYTES,
            max_watch_bytes=MAX_WATCH_BYTES,
        )
        return ReplicaConfig(
            raft=timing.apply_to(raft),
            timing=timing,
            limits=limits,
            snapshots=SnapshotSettings(profile.snapshot_log_bytes),
            history=HistorySettings(max_bytes=MAX_HISTORY_BYTES, memory_bytes=MEMORY_BYTES),
            client_address=str(client_address_of(member)),
            peer_address=peer_address_of(member),
            directory_id=store.directory_id,
            feature_level=server.feature_level,
            read_only_mode=profile.read_only_mode,
            compare_interval=40 * profile.heartbeat,
            audit=profile.audit,
            max_outstanding_bytes=profile.outstanding_bytes,
            handshake_deadline=profile.handshake_deadline,
            resend_after=10 * profile.heartbeat,
            snapshot_piece_znodes=profile.snapshot_piece_znodes,
            snapshot_piece_bytes=profile.snapshot_piece_bytes,
            snapshot_piece_pause=profile.hardware.turn,
            retained_log_bytes=profile.retained_log_bytes,
        )
