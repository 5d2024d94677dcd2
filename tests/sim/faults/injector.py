"""Injection of faults (`tests.sim.faults.kinds`) and moves (`tests.sim.faults.moves`) into a simulated cluster."""

from collections.abc import Sequence
from typing import assert_never

from coord.core.raft import Raft
from coord.core.raft.quorum import is_majority
from coord.core.raft.types import Index, MemberId
from coord.core.replica.inputs import TransferLeadership
from coord.testing.sim.servers.process import Process
from coord.testing.sim.servers.server import Server
from tests.sim.cluster import Backup, CheckedCluster
from tests.sim.faults.clones import start_clone
from tests.sim.faults.damage import corrupt, damage_log, lose_writes
from tests.sim.faults.kinds import (
    LEADER,
    NEXT_FEATURE_LEVEL,
    BreakClient,
    BreakLink,
    ChangeRate,
    CrashAfterHeal,
    CrashAfterPolicy,
    CutClient,
    CutFollowers,
    DamageSnapshot,
    FailSync,
    FalseAlarm,
    Fault,
    FillDisk,
    FlipByte,
    Freeze,
    Isolate,
    Kill,
    KillAll,
    LinkFault,
    LoseWrites,
    PauseClient,
    Retire,
    RollBack,
    SetWall,
    SlowDisk,
    Split,
    Upgrade,
)
from tests.sim.faults.moves import (
    Add,
    Clone,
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
from tests.sim.faults.operator import Operator

RETRY_INTERVAL = 0.1
"""Seconds after which a fault tries again that was not possible yet."""

POLICY_SEEN_WITHIN = 0.005
"""Seconds after which `CrashAfterPolicy` notices a change."""

POWER_FAILS_WITHIN = 0.05
"""Seconds within which the power fails on all servers. Some of them are then in the middle of a write."""


class FaultInjector:
    """Injects faults at their times, and ends them. It passes changes of members to the operator."""

    def __init__(self, cluster: CheckedCluster, operator: Operator) -> None:
        self.is_healed = False
        self.final_cut: list[tuple[MemberId, MemberId]] = []
        """Both directions of a link that `heal` leaves cut, until `heal_final_cut`."""
        self._cluster = cluster
        self._operator = operator
        self._invariants, self._servers = cluster.invariants, cluster.servers
        self._timeline, self._rng, self._trace = cluster.timeline, cluster.rng, cluster.trace
        self._links, self._streams = cluster.environment.links, cluster.environment.streams

    def _server(self, number: int) -> Server:
        if number != LEADER:
            return self._servers[self._exists(number)]
        leader = self._cluster.simulated.leader()
        if leader is not None:
            return self._servers[leader.member]
        return next((server for server in self._servers.values() if server.process), self._servers[MemberId(1)])

    def _exists(self, number: int) -> MemberId:
        """Return the server with that number, or another one if it was never built."""
        existing = list(self._servers)
        return MemberId(number) if number in self._servers else existing[number % len(existing)]

    # -- starting and healing

    def schedule(self, faults: Sequence[Fault]) -> None:
        for fault in faults:
            self._timeline.at(fault.at, self.inject, fault)

    def heal(self) -> None:
        """End all faults except `final_cut`, and inject no more faults."""
        self.is_healed = True
        self._cluster.simulated.heal(keep_cut=self.final_cut)

    def heal_final_cut(self) -> None:
        self._cluster.environment.log("the last link heals")
        while self.final_cut:
            self._links.heal(*self.final_cut.pop())

    # -- lost data

    def _lose_disk(self, fault: Wipe) -> None:
        members: list[MemberId] = []
        for member in map(self._cluster.member_at, (fault.member, *fault.others)):
            if member not in members and self._cluster.may_lose(member, members):
                members.append(member)
        if len(members) > 1:
            self._trace.mark("several members wiped")
        for member in members:
            server = self._servers[member]
            self._cluster.change_disk(server, server.initial_members, is_lost=True)
            self._trace.mark("member wiped")
            self._timeline.after(fault.lasts, server.start)

    def _copy_disk(self, fault: PutBack) -> None:
        server = self._server(fault.member)
        backup = self._cluster.back_up(server)
        self._timeline.after(fault.lasts, server.start)
        self._timeline.after(fault.lasts + fault.age, self._put_back, server, backup, fault.lasts)

    def _put_back(self, server: Server, backup: Backup, lasts: float) -> None:
        if self.is_healed or not self._cluster.may_lose(server.member):
            return
        self._cluster.change_disk(server, server.initial_members, is_lost=True, backup=backup)
        self._trace.mark("old copy put back")
        self._timeline.after(lasts, server.start)

    def _damage_log(self, fault: DamageLog) -> None:
        member = self._cluster.member_at(fault.member)
        if not self._cluster.may_lose(member):
            return
        server = self._servers[member]
        server.kill(loses_power=True)
        if damage_log(server.image):
            self._invariants.on_damage(server)
            self._trace.mark("log damaged")
        self._timeline.after(fault.lasts, server.start)

    def _lose_writes(self, fault: LoseWrites) -> None:
        """Stop the member as soon as the others can do without its last entries."""
        if self.is_healed:
            return
        server = self._server(fault.member)
        raft = server.process.replica.raft if server.process is not None else None
        if raft is None or server.member in self._invariants.lost or not self._is_known_without(raft):
            self._timeline.after(RETRY_INTERVAL, self._lose_writes, fault)
            return
        server.kill(loses_power=True)
        self._timeline.after(fault.lasts, self._start_without_writes, server, raft)

    def _start_without_writes(self, server: Server, raft: Raft) -> None:
        """Start a stopped member, whose last entries are missing on its disk."""
        can_lose = server.process is None and server.member not in self._invariants.lost and not self.is_healed
        if can_lose and self._is_known_without(raft) and lose_writes(server.image):
            self._invariants.on_damage(server, is_silent=True)
            self._trace.mark("writes lost")
        server.start()

    def _snapshot_volume(self, fault: RollBack) -> None:
        server = self._server(fault.member)
        if server.process is not None and not self._cluster.lost([server.member]):
            backup = Backup(server.image.durable_copy(), self._invariants.model_of(server))
            membership = server.process.replica.raft.log.memberships[-1]
            self._timeline.after(fault.age, self._roll_back, fault, server.process, backup, membership.index)

    def _roll_back(self, fault: RollBack, process: Process, backup: Backup, membership: Index) -> None:
        """Cut the power of all servers once the others have all entries of `process`, and roll its volume back."""
        server, raft = self._servers[process.member], process.replica.raft
        is_same_vote = backup.model.hard_state == self._invariants.model_of(server).hard_state
        if self.is_healed or process.loop.has_ended or not is_same_vote or raft.log.memberships[-1].index != membership:
            return
        if not self._cluster.may_lose(server.member) or not self._is_known_without(raft):
            self._timeline.after(RETRY_INTERVAL, self._roll_back, fault, process, backup, membership)
            return
        for other in self._servers.values():
            other.kill(loses_power=True)
            self._timeline.after(self._rng.uniform(0.0, fault.down), other.start)
        self._invariants.on_damage(server, is_silent=True)
        self._cluster.change_disk(server, server.initial_members, is_lost=True, backup=backup)
        self._trace.mark("volume rolled back")

    def _is_known_without(self, raft: Raft) -> bool:
        """Return whether a majority of the other members has the whole log of `raft`."""
        others = [
            server
            for server in self._cluster.present()
            if server.member != raft.member and server.member not in self._invariants.lost
        ]
        having = [server.member for server in others if server.process and _has_log_of(server.process, raft)]
        return all(
            is_majority(voters, having)
            for voters in (*self._cluster.configuration.majorities, *raft.configuration.majorities)
        )

    def _stop_voters(self, fault: Outage) -> None:
        voters = list(self._cluster.configuration.voters)
        self._rng.shuffle(voters)
        spare = (len(voters) - 1) // 2 - len(self._cluster.lost(voters))
        for voter in [voter for voter in voters if voter not in self._cluster.lost(voters)][: max(0, spare)]:
            self._servers[voter].kill(loses_power=self._rng.random() < 0.5)
            self._timeline.after(fault.lasts, self._servers[voter].start)

    # -- faults

    def inject(self, fault: Fault) -> None:
        """Inject the fault, and schedule its end."""
        if self.is_healed:
            return
        self._cluster.environment.log(f"fault: {fault}")
        self._trace.mark(type(fault).__name__)
        match fault:
            case Kill():
                self._kill(fault)
            case KillAll():
                for server in self._servers.values():
                    self._kill_soon(server, "writing", POWER_FAILS_WITHIN, loses_power=True)
                    self._timeline.after(POWER_FAILS_WITHIN + fault.lasts * self._rng.uniform(0.8, 1.2), server.start)
            case Retire():
                self._retire(self._server(fault.member), fault)
            case Freeze():
                self._freeze(self._server(fault.member), fault.lasts)
            case Isolate() | Split() | CutFollowers() | BreakLink() | FlipByte() | FalseAlarm():
                self._inject_into_links(fault)
            case CrashAfterHeal():
                self._crash_after_heal(fault)
            case CrashAfterPolicy():
                self._crash_after_policy(fault, self._policies())
            case RollBack():
                self._snapshot_volume(fault)
            case SlowDisk():
                server = self._server(fault.member)
                server.disk_faults.delay = fault.seconds
                self._timeline.after(fault.lasts, server.disk_faults.heal)
            case FailSync():
                self._fail_sync(self._server(fault.member), fault.lasts)
            case FillDisk():
                server = self._server(fault.member)
                server.disk_faults.is_full = True
                self._timeline.after(fault.lasts, server.disk_faults.heal)
                self._timeline.after(fault.lasts, server.start)
            case DamageSnapshot():
                server = self._server(fault.member)
                server.kill(loses_power=True)
                self._timeline.after(fault.lasts, server.start)
                self._damage_snapshot(server)
            case Upgrade():
                self._upgrade(self._servers[MemberId(fault.member)], fault.lasts)
            case ChangeRate():
                _change_rate(self._server(fault.member), fault.rate)
            case SetWall():
                clock = self._server(fault.member).clock
                clock.set_wall(fault.by_ms)
                self._timeline.after(fault.lasts, clock.set_wall, -fault.by_ms)
            case CutClient():
                self._cut_client(fault)
            case BreakClient():
                self._streams.break_connections(fault.client, fault.tells_client, fault.tells_server)
            case PauseClient():
                self._cluster.simulated.hosts[fault.client].pause()
                self._timeline.after(fault.lasts, self._cluster.simulated.hosts[fault.client].resume)
            case Wipe():
                self._lose_disk(fault)
            case PutBack():
                self._copy_disk(fault)
            case Clone():
                start_clone(self._cluster, self._server(fault.member), fault.lasts)
            case DamageLog():
                self._damage_log(fault)
            case LoseWrites():
                self._lose_writes(fault)
            case Outage():
                self._stop_voters(fault)
            case Add() | Mistype() | SwapPart() | Remove() | Replace() | ReplaceAll() | Return():
                self._operator.enqueue(fault, self._timeline.now)
            case _:
                assert_never(fault)

    def _upgrade(self, server: Server, lasts: float) -> None:
        """Install the artificial next release, unless a member has never run. The leader would not wait for that
        member, which would then stop at the next level."""
        if not self._cluster.invariants.members.announced.keys() >= self._servers.keys():
            return
        server.feature_level = NEXT_FEATURE_LEVEL
        if server.process is not None:
            server.kill(loses_power=False)
        self._timeline.after(lasts, server.start)

    def _inject_into_links(self, fault: LinkFault) -> None:
        match fault:
            case Isolate():
                member = self._server(fault.member).member
                others = [other for other in self._servers if other != member]
                cuts = [(other, member) for other in others if fault.deaf]
                self._cut(cuts + [(member, other) for other in others if fault.mute], fault.lasts, fault.holds)
            case Split():
                self._split(fault)
            case CutFollowers():
                self._cut_followers(fault)
            case BreakLink():
                self._links.break_connection(self._exists(fault.one), self._exists(fault.other))
            case FlipByte():
                self._links.flip_byte(self._exists(fault.one), self._exists(fault.other))
            case FalseAlarm():
                self._links.raise_false_alarm(self._exists(fault.member), self._exists(fault.about))
            case _:
                assert_never(fault)

    def _kill(self, fault: Kill) -> None:
        server = self._server(fault.member)
        server.start_fails_after = fault.start_fails_after
        self._timeline.after(fault.lasts, server.start)
        if fault.point is None or server.process is None:
            server.kill(fault.loses_power)
            return
        self._kill_soon(server, fault.point, min(0.2, fault.lasts / 2), fault.loses_power)

    def _kill_soon(self, server: Server, point: str, timeout: float, loses_power: bool) -> None:
        """Kill the process at `point` of a turn, or between two turns if it does not reach that point within `timeout`
        seconds."""
        process = server.process
        if process is None:
            server.kill(loses_power)
            return
        process.kill_loses_power = loses_power
        process.loop.kill_at = point
        self._timeline.after(timeout, self._kill_if_alive, server, process, loses_power)

    def _kill_if_alive(self, server: Server, process: Process, loses_power: bool) -> None:
        if server.process is process and not self.is_healed:
            server.kill(loses_power)

    def _retire(self, server: Server, fault: Retire) -> None:
        process = server.process
        if process is None:
            return
        process.loop.deliver(TransferLeadership())
        if fault.is_deaf:
            self._cut([(other, server.member) for other in self._servers if other != server.member], fault.lasts, True)
        if fault.stops:
            self._timeline.after(
                min(self._cluster.profile.election_timeout, fault.lasts / 2), self._stop, server, process
            )
            self._timeline.after(fault.lasts, server.start)

    def _stop(self, server: Server, process: Process) -> None:
        if server.process is process and not process.loop.is_frozen and not self.is_healed:
            server.stop()

    def _freeze(self, server: Server, lasts: float) -> None:
        process = server.process
        if process is not None and not process.loop.is_frozen:
            process.freeze()
            self._timeline.after(lasts, process.thaw)

    def _fail_sync(self, server: Server, lasts: float) -> None:
        if server.process is not None:
            server.disk_faults.fails_next_sync = True
        self._timeline.after(lasts, server.start)

    def _damage_snapshot(self, server: Server) -> None:
        """Corrupt the newest snapshot of a server that is down."""
        snapshots = server.image.subdirectory("snapshots")
        names = sorted(name for name in snapshots.names if name.endswith(".snap"))
        if len(names) > 1 and self._invariants.may_lose_snapshot(server.member, Index(int(names[-1][:20]))):
            corrupt(snapshots, names[-1])
            self._trace.mark("snapshot damaged")

    def _split(self, fault: Split) -> None:
        side = set(fault.side)
        pairs = [
            (a, b)
            for a in self._servers
            for b in self._servers
            if a != b and (a in side) != (b in side) and fault.bridge not in (a, b)
        ]
        self._cut(pairs, fault.lasts, fault.holds)

    def _cut_followers(self, fault: CutFollowers) -> None:
        leader = self._cluster.member_at(LEADER)
        followers = [server.member for server in self._cluster.present() if server.member != leader]
        if len(followers) < 2:
            return
        one, other = self._rng.sample(followers, 2)
        pairs = [(one, other), (other, one)]
        if fault.is_final:
            self.final_cut = pairs
            for sender, receiver in pairs:
                self._links.cut(sender, receiver, fault.holds)
        else:
            self._cut(pairs, fault.lasts, fault.holds)

    def _crash_after_heal(self, fault: CrashAfterHeal) -> None:
        server = self._server(fault.member)
        others = [other for other in self._servers if other != server.member]
        outgoing = [(server.member, other) for other in others]
        self._cut(outgoing + [(other, server.member) for other in others], fault.lasts, holds=True)
        self._timeline.after(fault.lasts, self._narrow, outgoing, fault)
        self._timeline.after(fault.lasts + fault.gap, self._crash, server, fault.down, "crash after a partition")

    def _narrow(self, pairs: list[tuple[MemberId, MemberId]], fault: CrashAfterHeal) -> None:
        for sender, receiver in pairs if not self.is_healed else ():
            self._links.narrow(sender, receiver, fault.max_bytes)
            self._timeline.after(fault.gap, self._links.widen, sender, receiver)

    def _crash_after_policy(self, fault: CrashAfterPolicy, known: object) -> None:
        """Wait until the policies differ from `known`."""
        if self._policies() != known:
            self._timeline.after(fault.gap, self._crash, self._server(fault.member), fault.down, "crash after a policy")
        elif not self.is_healed:
            self._timeline.after(POLICY_SEEN_WITHIN, self._crash_after_policy, fault, known)

    def _policies(self) -> object:
        """Return a copy of the newest policies, for comparisons."""
        policies = self._invariants.policies
        return ({}, {}, {}) if policies is None else (dict(policies.reads), dict(policies.types), dict(policies.chains))

    def _crash(self, server: Server, down: float, situation: str) -> None:
        """Cut the power of a server. The frames that it has sent and that have not arrived are lost."""
        if self.is_healed:
            return
        self._trace.mark(situation)
        server.kill(loses_power=True)
        for other in self._servers:
            if other != server.member:
                self._links.break_connection(server.member, other)
        self._timeline.after(down, server.start)

    def _cut(self, pairs: list[tuple[MemberId, MemberId]], lasts: float, holds: bool) -> None:
        for sender, receiver in pairs:
            self._links.cut(sender, receiver, holds)
            self._timeline.after(lasts, self._links.heal, sender, receiver)

    def _cut_client(self, fault: CutClient) -> None:
        for member in self._servers:
            if fault.member in (0, member):
                self._streams.cut(fault.client, member)
                self._timeline.after(fault.lasts, self._streams.heal, fault.client, member)


def _has_log_of(process: Process, raft: Raft) -> bool:
    other, end = process.replica.raft, raft.log.durable_index
    is_committed = end <= min(other.commit_index, raft.commit_index)
    # A leader may have committed entries that its own disk has not stored yet.
    return other.log.durable_index >= end and (is_committed or other.log.has(end, raft.log.term_at(end)))


def _change_rate(server: Server, rate: float) -> None:
    server.clock.change_rate(rate)
    if server.process is not None:
        server.process.loop.reschedule()
