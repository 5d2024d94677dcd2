"""Cluster of simulated servers, and the code that injects faults into it.

The cluster can grow: the simulated operator adds servers (`tests.sim.faults.operator`).
"""

from collections.abc import Mapping, Sequence
from random import Random
from types import MappingProxyType
from typing import assert_never

from coord.config import MAX_FRAME_BYTES, MAX_WAITING_BYTES, ReplicaConfig
from coord.raft import Raft
from coord.raft.config import Config as RaftConfig
from coord.raft.configuration import Configuration, MemberInfo
from coord.raft.quorum import is_majority
from coord.raft.types import Index, Integrity, MemberId
from coord.sim.network.hosts import Host, client_address_of
from coord.sim.network.links import NetworkProfile, SimulatedLinks
from coord.sim.network.streams import Streams
from coord.sim.servers.disk import DiskImage
from coord.sim.servers.process import Process
from coord.sim.servers.server import PREVIOUS_FEATURE_LEVEL, Backup, Hardware, Server
from coord.sim.timing.clock import MachineClock, Timeline
from coord.sim.trace import Trace
from coord.storage.store import Store
from coord.tree.feature_levels import LATEST_FEATURE_LEVEL
from coord.tree.members import Members
from coord.tree.watches import MAX_WATCH_BYTES
from tests.sim.checks.invariants import Invariants
from tests.sim.faults.kinds import (
    LEADER,
    BreakClient,
    BreakLink,
    ChangeRate,
    CrashAfterHeal,
    CrashAfterPolicy,
    CrashReader,
    CutClient,
    CutFollowers,
    DamageSnapshot,
    FailSync,
    FalseAlarm,
    Fault,
    FillDisk,
    FlipByte,
    Freeze,
    HangReader,
    Isolate,
    Kill,
    KillAll,
    LagReader,
    LinkFault,
    LoseWrites,
    PauseClient,
    ReaderFault,
    Retire,
    RollBack,
    SetWall,
    SlowDisk,
    Split,
    Upgrade,
)
from tests.sim.faults.moves import (
    Add,
    DamageLog,
    Mistype,
    Outage,
    PutBack,
    Remove,
    Replace,
    ReplaceAll,
    Return,
    SwapPart,
    Wipe,
)
from tests.sim.faults.operator import Operator, address_of
from tests.sim.generator.limits import value_of
from tests.sim.generator.swarm import LEASE_DRIFT, Profile

LOOK_AGAIN_AFTER = 0.1
"""Seconds after which a fault tries again that was not possible yet."""

POLICY_SEEN_WITHIN = 0.005
"""Seconds after which `CrashAfterPolicy` notices a change."""

RECOVERS_WITHIN = 10
"""Election timeouts after the last disturbance during which the cluster may fail its clients."""

GENTLE_COPY_TURNS = 50
"""Number of turns for which a member may copy its tree, and still answer the pings of the shortest sessions in time."""

POWER_FAILS_WITHIN = 0.05
"""Seconds within which the power fails on all servers. Some of them are then in the middle of a write."""


class SimulatedCluster:
    def __init__(
        self,
        profile: Profile,
        timeline: Timeline,
        rng: Random,
        trace: Trace,
        invariants: Invariants,
        disks: Mapping[MemberId, DiskImage] = MappingProxyType({}),
    ) -> None:
        """Create the initial members. `disks`: disks of those initial members that do not start with an empty one."""
        self.profile = profile
        self._invariants = invariants
        self.timeline = timeline
        self.rng = rng
        self.trace = trace
        self.links = SimulatedLinks(timeline, rng, trace, profile.network)
        self.streams = Streams(timeline, rng, profile.client_delay, profile.cut_chance)
        self._hardware = Hardware(timeline, rng, trace, self.links, self.streams, invariants, profile.machinery)
        self.initial_members = tuple(MemberId(number) for number in range(1, profile.members + 1))
        self.servers: dict[MemberId, Server] = {}
        """All servers that have ever existed, including removed ones."""
        self._last_member = MemberId(0)
        for initial_member in self.initial_members:
            server = self._build(
                self.initial_members,
                PREVIOUS_FEATURE_LEVEL if initial_member in profile.early else LATEST_FEATURE_LEVEL,
            )
            server.image = disks.get(initial_member, server.image)
        self.hosts: dict[int, Host] = {}
        """Machines of the clients, by number."""
        self.operator = Operator(self)
        self.is_healed = False
        self.final_cut: list[tuple[MemberId, MemberId]] = []
        """Both directions of a link that `heal` leaves cut, until `mend_final_cut`."""
        self.disturbed_until = 0.0
        """End of the last fault injected so far, in true time."""

    def new_clock(self) -> MachineClock:
        rng = self.rng
        rate = rng.uniform(*self.profile.rates)
        return MachineClock(self.timeline, rate, rng.uniform(0, 1e6), 1_700_000_000_000 + rng.randint(-5000, 5000))

    def unused(self) -> MemberId:
        """Return a member id that has never been used."""
        self._last_member = MemberId(self._last_member + 1)
        return self._last_member

    def _build(self, initial_members: tuple[MemberId, ...], level: int = LATEST_FEATURE_LEVEL) -> Server:
        server = Server(self.unused(), self._hardware, self.new_clock(), self._configure, initial_members, level)
        self.servers[server.member] = server
        return server

    def build(self, late: float) -> MemberId:
        """Create a server with an empty disk that is to join the cluster. It starts after `late` seconds."""
        server = self._build(())
        self.timeline.after(late, server.start)
        return server.member

    def _configure(self, server: Server, store: Store) -> ReplicaConfig:
        profile, member = self.profile, server.member
        # With the defaults, simulated clients write too slowly for a burst, and ping too often for a quiet follower. So
        # one seed in seven has other values.
        burst_gap, active_period = (0.030, 0.010) if profile.seed % 7 == 6 else (0.002, 0.5)
        raft = RaftConfig(
            member=member,
            voters=server.initial_members,
            infos=tuple(
                MemberInfo(initial_member, address_of(initial_member)) for initial_member in server.initial_members
            ),
            incarnation=store.incarnation,
            heartbeat_interval=profile.heartbeat,
            election_timeout=profile.election_timeout,
            lease_reads=profile.lease_reads,
            max_clock_drift=LEASE_DRIFT,
            pre_vote_interval=profile.heartbeat,
            active_period=active_period,
            max_append_bytes=profile.append_bytes,
            max_inflight_appends=profile.appends_in_flight,
            max_inflight_bytes=profile.inflight_bytes,
            max_committed_entries=profile.entries_per_turn,
        )
        return ReplicaConfig(
            raft=raft,
            client_address=str(client_address_of(member)),
            peer_address=address_of(member),
            directory_id=store.directory_id,
            feature_level=server.level,
            read_only_mode=not profile.is_mixed,  # there, the policies switch it on
            member_change_timeout=profile.member_change_timeout,
            prune_interval=10 * profile.heartbeat,
            compare_interval=40 * profile.heartbeat,
            tick=profile.tick,
            audit=profile.audit,
            max_hold=0.0 if profile.seed % 5 < 2 else 0.010,  # without it, more entry batches are in flight
            burst_gap=burst_gap,
            max_frame_bytes=MAX_FRAME_BYTES,  # not the defaults of the fields: a run has its own constants
            max_waiting_bytes=MAX_WAITING_BYTES,
            max_watch_bytes=MAX_WATCH_BYTES,
            max_outstanding_bytes=profile.outstanding_bytes,
            handshake_deadline=profile.handshake_deadline,
            min_session_timeout=0.1,
            resend_after=10 * profile.heartbeat,
            snapshot_log_bytes=profile.snapshot_log_bytes,
            snapshot_piece_znodes=profile.snapshot_piece_znodes,
            snapshot_piece_bytes=profile.snapshot_piece_bytes,
            snapshot_piece_pause=profile.machinery.turn,
            retained_log_bytes=profile.retained_log_bytes,
        )

    # -- looking

    @property
    def members(self) -> Members:
        """Members in the newest state that any server has applied."""
        return self._invariants.members

    @property
    def configuration(self) -> Configuration:
        """Newest configuration that any server has applied."""
        membership = self.members.membership
        return membership.configuration if membership.index else Configuration(self.initial_members)

    def present(self) -> list[Server]:
        """Return the servers of all members. Members whose server was never built are left out."""
        members = self.configuration.members
        return [self.servers[member] for member in members if member in self.servers]

    def can_spare(self, members: Sequence[MemberId]) -> bool:
        """Return whether the remaining voters keep a quorum without these members."""
        voters = [voter for voter in self.configuration.voters if voter not in members]
        return bool(voters) and _survives(voters, self.lost(voters))

    def may_lose(self, member: MemberId) -> bool:
        """Return whether the cluster survives the loss of this member's disk.

        This requires that enough other voters keep their disks, both in the current configuration and in the one it is
        being changed to. It also requires that every other server would notice the loss: it either knows the member's
        directory id, or does not know the member at all.
        """
        if member not in self.configuration.members or self.lost([member]):
            return False
        processes = [server.process for server in self.servers.values() if server.process is not None]
        configurations = [self.configuration, *[process.replica.raft.configuration for process in processes]]
        desired = self.members.desired.voters if self.members.desired is not None else ()
        majorities = [self.operator.wanted, desired]
        for configuration in configurations:
            majorities += [configuration.voters, configuration.outgoing]
        for voters in filter(None, majorities):
            if member in voters and not _survives(voters, {member, *self.lost(voters)}):
                return False
        return all(self._would_notice(server, member) for server in self.servers.values() if server.member != member)

    @staticmethod
    def _would_notice(server: Server, member: MemberId) -> bool:
        if server.process is None:
            return False
        log = server.process.replica.raft.log
        newest = log.memberships[-1]
        info = newest.configuration.info_of(member)
        knows = member not in newest.configuration.members or (info is not None and info.directory != 0)
        return knows and newest.index <= log.durable_index

    def lost(self, members: Sequence[MemberId]) -> set[MemberId]:
        """Return those of `members` whose disks are lost, or whose servers are off for good."""
        return {
            member
            for member in members
            if member not in self.servers or self.servers[member].is_lost or self.servers[member].is_off
        } | {member for member in members if self._recovers(member)}

    def _recovers(self, member: MemberId) -> bool:
        """Return whether a running member has no vote, because it restores lost data."""
        process = self.servers[member].process if member in self.servers else None
        return process is not None and process.replica.raft.integrity is not Integrity.INTACT

    def member_at(self, number: int) -> MemberId:
        """Return the member that a fault selects by `number`."""
        members = self.configuration.members
        if number == LEADER:
            leader = self.leader()
            return members[0] if leader is None else leader.member
        return MemberId(number) if number in members else members[number % len(members)]

    def disturbed(self, lasts: float) -> None:
        """Record that clients may be without service for the next `lasts` seconds, and for a while after that."""
        self.disturbed_until = max(self.disturbed_until, self.timeline.now + lasts)

    def is_undisturbed_for(self, seconds: float) -> bool:
        """Return whether the cluster must have served all clients in the last `seconds`."""
        since = self.disturbed_until + RECOVERS_WITHIN * self.profile.election_timeout
        is_served_in_time = self.profile.is_gentle and not self._copies_slowly()
        return is_served_in_time and not self.operator.is_busy and self.timeline.now > since + seconds

    def _copies_slowly(self) -> bool:
        """Return whether a member needs many turns to copy its tree for a snapshot or a comparison, because the run has
        a small limit. The member applies no entry during that copy."""
        processes = [server.process for server in self.servers.values() if server.process is not None]
        znodes = max((len(process.replica.machine.znodes) for process in processes), default=0)
        return znodes > GENTLE_COPY_TURNS * value_of(self.profile.limits, "tree.snapshots.MAX_COPIED_ZNODES")

    def leader(self) -> Process | None:
        """Return the running leader of the newest term, or None."""
        leading = [
            server.process
            for server in self.servers.values()
            if server.process is not None and server.process.replica.raft.is_leader
        ]
        return max(leading, key=lambda process: process.replica.raft.term, default=None)

    def _server(self, number: int) -> Server:
        if number != LEADER:
            return self.servers[self._exists(number)]
        leader = self.leader()
        if leader is not None:
            return leader.server
        return next((server for server in self.servers.values() if server.process), self.servers[MemberId(1)])

    def _exists(self, number: int) -> MemberId:
        """Return the server with that number, or another one if it was never built."""
        existing = list(self.servers)
        return MemberId(number) if number in self.servers else existing[number % len(existing)]

    # -- starting and healing

    def start(self, faults: Sequence[Fault]) -> None:
        for server in self.servers.values():
            self.timeline.after(self.rng.uniform(0, 0.1), server.start)
        for fault in faults:
            self.timeline.at(fault.at, self.strike, fault)

    def heal(self) -> None:
        """End all faults except `final_cut`. Cuts and freezes that still last end now."""
        self.is_healed = True
        self.trace.tell(self.timeline.now, "all faults heal")
        self.links.heal_all(NetworkProfile())
        for sender, receiver in self.final_cut:
            self.links.cut(sender, receiver, holds=True)
        self.streams.heal_all()
        for server in self.servers.values():
            server.heal()
        for host in self.hosts.values():
            host.resume()

    def mend_final_cut(self) -> None:
        self.trace.tell(self.timeline.now, "the last link heals")
        self.disturbed(0.0)
        while self.final_cut:
            self.links.heal(*self.final_cut.pop())

    # -- moves

    def give_new_disk(self, server: Server) -> None:
        """Replace the disk by an empty one, as an operator should before adding a member again."""
        server.change_disk((), is_lost=False)

    def _lose_disk(self, fault: Wipe) -> None:
        member = self.member_at(fault.member)
        if not self.may_lose(member):
            return
        server = self.servers[member]
        # A server that bootstrapped the cluster alone would bootstrap another one: its operator must let it join.
        has_grown = server.initial_members == (member,) != self.configuration.members
        server.change_disk(() if has_grown else server.initial_members, is_lost=True)
        self.trace.mark("member wiped")
        self.timeline.after(fault.lasts, server.start)

    def _copy_disk(self, fault: PutBack) -> None:
        server = self._server(fault.member)
        was_alone = self.configuration.members == (server.member,)
        backup = server.back_up()
        self.timeline.after(fault.lasts, server.start)
        self.timeline.after(fault.lasts + fault.age, self._put_back, server, backup, fault.lasts, was_alone)

    def _put_back(self, server: Server, backup: Backup, lasts: float, was_alone: bool) -> None:
        # If the cluster has grown since, the member does not know the others, and leads alone until they find it.
        has_grown = was_alone and self.configuration.members != (server.member,)
        if self.is_healed or has_grown or not self.may_lose(server.member):
            return
        self.disturbed(lasts)
        server.change_disk(server.initial_members, is_lost=True, backup=backup)
        self.trace.mark("old copy put back")
        self.timeline.after(lasts, server.start)

    def _damage_log(self, fault: DamageLog) -> None:
        member = self.member_at(fault.member)
        if not self.may_lose(member):
            return
        server = self.servers[member]
        server.kill(loses_power=True)
        if server.image.damage_log():
            server.is_lost = True
            self._invariants.on_damage(server)
            self.trace.mark("log damaged")
        self.timeline.after(fault.lasts, server.start)

    def _lose_writes(self, fault: LoseWrites) -> None:
        """Stop the member as soon as the others can do without its last entries."""
        if self.is_healed:
            return
        server = self._server(fault.member)
        raft = server.process.replica.raft if server.process is not None else None
        if raft is None or server.is_lost or not self._is_known_without(raft):
            self.timeline.after(LOOK_AGAIN_AFTER, self._lose_writes, fault)
            return
        server.kill(loses_power=True)
        self.timeline.after(fault.lasts, self._start_without_writes, server, raft)

    def _start_without_writes(self, server: Server, raft: Raft) -> None:
        """Start a stopped member, whose last entries are missing on its disk."""
        can_lose = server.process is None and not server.is_lost and not self.is_healed
        if can_lose and self._is_known_without(raft) and server.image.lose_writes():
            server.is_lost = True
            self._invariants.on_damage(server, is_silent=True)
            self.trace.mark("writes lost")
        server.start()

    def _snapshot_volume(self, fault: RollBack) -> None:
        server = self._server(fault.member)
        if server.process is not None and not self.lost([server.member]):
            backup = server.image.copy_safe(), self._invariants.model_of(server)
            membership = server.process.replica.raft.log.memberships[-1]
            self.timeline.after(fault.age, self._roll_back, fault, server.process, backup, membership.index)

    def _roll_back(self, fault: RollBack, process: Process, backup: Backup, membership: Index) -> None:
        """Cut the power of all servers once the others have all entries of `process`, and roll its volume back."""
        server, raft = process.server, process.replica.raft
        is_same_vote = backup[1].hard_state == self._invariants.model_of(server).hard_state
        if self.is_healed or process.is_over or not is_same_vote or raft.log.memberships[-1].index != membership:
            return
        if not self.may_lose(server.member) or not self._is_known_without(raft):
            self.timeline.after(LOOK_AGAIN_AFTER, self._roll_back, fault, process, backup, membership)
            return
        self.disturbed(fault.down)
        for other in self.servers.values():
            other.kill(loses_power=True)
            self.timeline.after(self.rng.uniform(0.0, fault.down), other.start)
        self._invariants.on_damage(server, is_silent=True)
        server.change_disk(server.initial_members, is_lost=True, backup=backup)
        self.trace.mark("volume rolled back")

    def _is_known_without(self, raft: Raft) -> bool:
        """Return whether a majority of the other members has the whole log of this one."""
        others = [server for server in self.present() if server.member != raft.member and not server.is_lost]
        having = [server.member for server in others if server.process and _has_log_of(server.process, raft)]
        return all(
            is_majority(voters, having) for voters in (*self.configuration.majorities, *raft.configuration.majorities)
        )

    def _black_out(self, fault: Outage) -> None:
        voters = list(self.configuration.voters)
        self.rng.shuffle(voters)
        spare = (len(voters) - 1) // 2 - len(self.lost(voters))
        for voter in [voter for voter in voters if voter not in self.lost(voters)][: max(0, spare)]:
            self.servers[voter].kill(loses_power=self.rng.random() < 0.5)
            self.timeline.after(fault.lasts, self.servers[voter].start)

    # -- faults

    def strike(self, fault: Fault) -> None:
        """Inject the fault, and schedule its end."""
        if self.is_healed:
            return
        self.trace.tell(self.timeline.now, f"fault: {fault}")
        self.trace.mark(type(fault).__name__)
        if not isinstance(fault, CrashReader):  # it excuses no lost session
            self.disturbed(getattr(fault, "lasts", 0.0))
        match fault:
            case Kill():
                self._kill(fault)
            case KillAll():
                for server in self.servers.values():
                    self._kill_soon(server, "writing", POWER_FAILS_WITHIN, loses_power=True)
                    self.timeline.after(POWER_FAILS_WITHIN + fault.lasts * self.rng.uniform(0.8, 1.2), server.start)
            case Retire():
                self._retire(self._server(fault.member), fault)
            case Freeze():
                self._freeze(self._server(fault.member), fault.lasts)
            case Isolate() | Split() | CutFollowers() | BreakLink() | FlipByte() | FalseAlarm():
                self._strike_links(fault)
            case CrashAfterHeal():
                self._crash_after_heal(fault)
            case CrashAfterPolicy():
                self._crash_after_policy(fault, self._policies())
            case RollBack():
                self._snapshot_volume(fault)
            case SlowDisk():
                server = self._server(fault.member)
                server.disk_delay = fault.seconds
                self.timeline.after(fault.lasts, server.mend_disk)
            case FailSync():
                self._fail_sync(self._server(fault.member), fault.lasts)
            case FillDisk():
                server = self._server(fault.member)
                server.fill_disk()
                self.timeline.after(fault.lasts, server.mend_disk)
                self.timeline.after(fault.lasts, server.start)
            case DamageSnapshot():
                server = self._server(fault.member)
                server.kill(loses_power=True)
                self.timeline.after(fault.lasts, server.start)
                self._damage_snapshot(server)
            case Upgrade():
                server = self.servers[MemberId(fault.member)]
                server.upgrade()
                self.timeline.after(fault.lasts, server.start)
            case ChangeRate():
                self._server(fault.member).change_rate(fault.rate)
            case SetWall():
                self._server(fault.member).clock.set_wall(fault.by_ms)
            case CutClient():
                self._cut_client(fault)
            case BreakClient():
                self.streams.break_connections(fault.client, fault.tells_client, fault.tells_server)
            case PauseClient():
                self.hosts[fault.client].pause()
                self.timeline.after(fault.lasts, self.hosts[fault.client].resume)
            case CrashReader() | HangReader() | LagReader():
                self._strike_reader(fault)
            case Wipe():
                self._lose_disk(fault)
            case PutBack():
                self._copy_disk(fault)
            case DamageLog():
                self._damage_log(fault)
            case LoseWrites():
                self._lose_writes(fault)
            case Outage():
                self._black_out(fault)
            case Add() | Mistype() | SwapPart() | Remove() | Replace() | ReplaceAll() | Return():
                self.operator.take(fault, self.timeline.now)
            case _:
                assert_never(fault)

    def _strike_links(self, fault: LinkFault) -> None:
        match fault:
            case Isolate():
                member = self._server(fault.member).member
                others = [other for other in self.servers if other != member]
                cuts = [(other, member) for other in others if fault.deaf]
                self._cut(cuts + [(member, other) for other in others if fault.mute], fault.lasts, fault.holds)
            case Split():
                self._split(fault)
            case CutFollowers():
                self._cut_followers(fault)
            case BreakLink():
                self.links.break_connection(self._exists(fault.one), self._exists(fault.other))
            case FlipByte():
                self.links.flip_byte(self._exists(fault.one), self._exists(fault.other))
            case FalseAlarm():
                self.links.raise_false_alarm(self._exists(fault.member), self._exists(fault.about))
            case _:
                assert_never(fault)

    def _strike_reader(self, fault: ReaderFault) -> None:
        if readers := self._server(fault.member).readers:
            max(readers, key=lambda reader: len(reader.wires)).strike(fault)

    def _kill(self, fault: Kill) -> None:
        server = self._server(fault.member)
        server.doom = fault.doom
        self.timeline.after(fault.lasts, server.start)
        if fault.point is None or server.process is None:
            server.kill(fault.loses_power)
            return
        self._kill_soon(server, fault.point, min(0.2, fault.lasts / 2), fault.loses_power)

    def _kill_soon(self, server: Server, point: str, patience: float, loses_power: bool) -> None:
        """Kill the process at `point` of a turn, or between two turns if it does not reach that point within `patience`
        seconds."""
        process = server.process
        if process is None:
            server.kill(loses_power)
            return
        process.kill_loses_power = loses_power
        process.kill_at = point
        self.timeline.after(patience, self._kill_if_alive, server, process, loses_power)

    def _kill_if_alive(self, server: Server, process: Process, loses_power: bool) -> None:
        if server.process is process and not self.is_healed:
            server.kill(loses_power)

    def _retire(self, server: Server, fault: Retire) -> None:
        process = server.process
        if process is None:
            return
        process.hand_over()
        if fault.is_deaf:
            self._cut([(other, server.member) for other in self.servers if other != server.member], fault.lasts, True)
        if fault.stops:
            self.timeline.after(min(self.profile.election_timeout, fault.lasts / 2), self._stop, server, process)
            self.timeline.after(fault.lasts, server.start)

    def _stop(self, server: Server, process: Process) -> None:
        if server.process is process and not process.is_frozen and not self.is_healed:
            server.stop()

    def _freeze(self, server: Server, lasts: float) -> None:
        process = server.process
        if process is not None and not process.is_frozen:
            process.freeze()
            self.timeline.after(lasts, process.thaw)

    def _fail_sync(self, server: Server, lasts: float) -> None:
        if server.process is not None:
            server.process.disk.files.trouble.fails_next_sync = True
        self.timeline.after(lasts, server.start)

    def _damage_snapshot(self, server: Server) -> None:
        """Corrupt the newest snapshot of a server that is down."""
        snapshots = server.image.subdirectory("snapshots")
        newest = max((name for name in snapshots.names if name.endswith(".snap")), default=None)
        if newest is not None and self._invariants.may_lose_snapshot(server.member, Index(int(newest[:20]))):
            snapshots.rot(newest)
            self.trace.mark("snapshot damaged")

    def _split(self, fault: Split) -> None:
        side = set(fault.side)
        apart = [
            (a, b)
            for a in self.servers
            for b in self.servers
            if a != b and (a in side) != (b in side) and fault.bridge not in (a, b)
        ]
        self._cut(apart, fault.lasts, fault.holds)

    def _cut_followers(self, fault: CutFollowers) -> None:
        leader = self.member_at(LEADER)
        followers = [server.member for server in self.present() if server.member != leader]
        if len(followers) < 2:
            return
        one, other = self.rng.sample(followers, 2)
        pairs = [(one, other), (other, one)]
        if fault.is_final:
            self.final_cut = pairs
            for sender, receiver in pairs:
                self.links.cut(sender, receiver, fault.holds)
        else:
            self._cut(pairs, fault.lasts, fault.holds)

    def _crash_after_heal(self, fault: CrashAfterHeal) -> None:
        server = self._server(fault.member)
        others = [other for other in self.servers if other != server.member]
        outgoing = [(server.member, other) for other in others]
        self._cut(outgoing + [(other, server.member) for other in others], fault.lasts, holds=True)
        self.timeline.after(fault.lasts, self._narrow, outgoing, fault)
        self.timeline.after(fault.lasts + fault.gap, self._crash, server, fault.down, "crash after a partition")

    def _narrow(self, pairs: list[tuple[MemberId, MemberId]], fault: CrashAfterHeal) -> None:
        for sender, receiver in pairs if not self.is_healed else ():
            self.links.narrow(sender, receiver, fault.max_bytes)
            self.timeline.after(fault.gap, self.links.widen, sender, receiver)

    def _crash_after_policy(self, fault: CrashAfterPolicy, known: object) -> None:
        """Wait until the policies differ from `known`."""
        if self._policies() != known:
            self.timeline.after(fault.gap, self._crash, self._server(fault.member), fault.down, "crash after a policy")
        elif not self.is_healed:
            self.timeline.after(POLICY_SEEN_WITHIN, self._crash_after_policy, fault, known)

    def _policies(self) -> object:
        """Return a copy of the newest policies, for comparisons."""
        policies = self._invariants.policies
        return ({}, {}, {}) if policies is None else (dict(policies.reads), dict(policies.types), dict(policies.chains))

    def _crash(self, server: Server, down: float, situation: str) -> None:
        """Cut the power of a server. The frames that it has sent and that have not arrived are lost."""
        if self.is_healed:
            return
        self.disturbed(down)
        self.trace.mark(situation)
        server.kill(loses_power=True)
        for other in self.servers:
            if other != server.member:
                self.links.break_connection(server.member, other)
        self.timeline.after(down, server.start)

    def _cut(self, pairs: list[tuple[MemberId, MemberId]], lasts: float, holds: bool) -> None:
        for sender, receiver in pairs:
            self.links.cut(sender, receiver, holds)
            self.timeline.after(lasts, self.links.heal, sender, receiver)

    def _cut_client(self, fault: CutClient) -> None:
        for member in self.servers:
            if fault.member in (0, member):
                self.streams.cut(fault.client, member)
                self.timeline.after(fault.lasts, self.streams.heal, fault.client, member)


def _has_log_of(process: Process, raft: Raft) -> bool:
    other, end = process.replica.raft, raft.log.durable_index
    is_committed = end <= min(other.commit_index, raft.commit_index)
    # A leader may have committed entries that its own disk has not stored yet.
    return other.log.durable_index >= end and (is_committed or other.log.has(end, raft.log.term_at(end)))


def _survives(voters: Sequence[MemberId], lost: set[MemberId]) -> bool:
    return len(lost) <= (len(voters) - 1) // 2
