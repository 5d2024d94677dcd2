"""Simulated cluster whose invariants are checked, and whose members and disks can change."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from random import Random
from typing import NamedTuple

from coord.core.assembly import ServerParts
from coord.core.frontend.inputs import ConnectionId
from coord.core.frontend.request import Caller
from coord.core.raft.membership import Configuration
from coord.core.raft.types import Integrity, MemberId
from coord.core.state.cluster.members import Members
from coord.server.storage.store import Store
from coord.testing.sim.cluster import SimulatedCluster
from coord.testing.sim.servers.disk import DiskImage
from coord.testing.sim.servers.server import Server
from coord.testing.sim.timing.clock import Timeline
from coord.testing.sim.trace import Trace
from coord_protocol.requests import OpCode
from tests.sim.checks.durability import Durable
from tests.sim.checks.invariants import Invariants
from tests.sim.checks.observers import CheckingObserver
from tests.sim.faults.kinds import LEADER, NEXT_FEATURE_LEVEL
from tests.sim.generator.swarm import Profile


class Backup(NamedTuple):
    """Copy of a server's disk, and the model of its content."""

    image: DiskImage
    model: Durable
    is_damaged: bool = False
    """Whether the disk was damaged, and lacks a part of the model. No process had recovered from it yet."""


class CheckedCluster:
    """A `SimulatedCluster` that reports to `Invariants`, and that knows which losses it survives."""

    def __init__(
        self,
        profile: Profile,
        timeline: Timeline,
        rng: Random,
        trace: Trace,
        invariants: Invariants,
        disks: Mapping[MemberId, DiskImage] = frozendict(),
    ) -> None:
        """Create the initial members. `disks`: disks of those initial members that do not start with an empty one."""
        self.profile = profile
        self.timeline = timeline
        self.rng = rng
        self.trace = trace
        self.invariants = invariants
        self.simulated = SimulatedCluster(
            replace(profile, read_only_mode=not profile.is_mixed),  # in a mixed run, the policies switch it on
            timeline,
            rng,
            trace,
            observe=self._observe,
        )
        self.environment = self.simulated.environment
        self.servers = self.simulated.servers
        self.target_voters: tuple[MemberId, ...] = ()
        """Voters after the operator's present request; empty without one."""
        self._last_member = MemberId(profile.members)
        for member, server in self.servers.items():
            server.image = disks.get(member, server.image)
            if profile.early and member not in profile.early:
                server.feature_level = NEXT_FEATURE_LEVEL
            invariants.on_disk(server)

    def _observe(self, member: MemberId, store: Store) -> CheckingObserver:
        return CheckingObserver(self.invariants, self.servers[member], store)

    # -- servers and disks

    def new_member_id(self) -> MemberId:
        """Return a member id that has never been used."""
        self._last_member = MemberId(self._last_member + 1)
        return self._last_member

    def add_server(self, delay: float) -> MemberId:
        """Create a server with an empty disk that is to join the cluster. It starts after `delay` seconds."""
        server = self.simulated.add_server(self.new_member_id(), ())
        self.invariants.on_disk(server)
        self.timeline.after(delay, server.start)
        return server.member

    def back_up(self, server: Server) -> Backup:
        """Kill the server's process, and return a copy of its disk."""
        if server.process is not None:
            server.kill(loses_power=True)
        image = server.image.durable_copy()
        image.id = server.image.id + 1
        return Backup(image, self.invariants.model_of(server), self.invariants.is_damaged(server))

    def change_disk(
        self, server: Server, initial_members: tuple[MemberId, ...], *, is_lost: bool, backup: Backup | None = None
    ) -> None:
        """Kill the server's process, and replace its disk by an empty one, or by an earlier copy.

        `is_lost`: whether the cluster still relies on data that the old disk had.
        """
        if server.process is not None:
            server.kill(loses_power=True)
        server.initial_members = initial_members
        if is_lost:
            self.invariants.lost.add(server.member)
        else:
            self.invariants.lost.discard(server.member)
        server.image = DiskImage(self.rng) if backup is None else backup.image
        self.invariants.on_disk(server, None if backup is None else backup.model)
        if backup is not None and backup.is_damaged:
            self.invariants.on_damage(server)

    def mark_unmerged(self, server: Server) -> None:
        """Mark that writes of this former member may be lost. The leader waits until a member has handed
        them over, but not for a member that is down or partitioned."""
        process = server.process
        if process is None or process.parts.deltas.unmerged or _accepts_crdt_writes(process.parts):
            self.trace.mark("removed with unmerged writes")

    def switch_off(self, server: Server) -> None:
        """Switch a server off until it is added again."""
        server.is_off = True
        self.mark_unmerged(server)
        if server.process is not None:
            server.kill(loses_power=False)

    # -- queries

    @property
    def members(self) -> Members:
        """Members in the newest state that any server has applied."""
        return self.invariants.members

    @property
    def configuration(self) -> Configuration:
        """Newest configuration that any server has applied."""
        membership = self.members.membership
        return membership.configuration if membership.index else Configuration(self.simulated.initial_members)

    def present(self) -> list[Server]:
        """Return the servers of all members. Members whose server was never built are left out."""
        members = self.configuration.members
        return [self.servers[member] for member in members if member in self.servers]

    def may_lose(self, member: MemberId, others: Sequence[MemberId] = ()) -> bool:
        """Return whether the cluster survives the loss of this member's disk, together with the disks of `others`.

        This requires that enough other voters keep their disks, both in the current configuration and in the one it is
        being changed to. It also requires that every other server would notice the loss: it either knows the member's
        directory id, or does not know the member at all.
        """
        if member not in self.configuration.members or self.lost([member]):
            return False
        processes = [server.process for server in self.servers.values() if server.process is not None]
        configurations = [self.configuration, *[process.replica.raft.configuration for process in processes]]
        target = self.members.target.voters if self.members.target is not None else ()
        majorities = [self.target_voters, target]
        for configuration in configurations:
            majorities += [configuration.voters, configuration.outgoing]
        for voters in filter(None, majorities):
            if member in voters and not _survives(voters, {member, *others, *self.lost(voters)} & set(voters)):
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
            if member not in self.servers or member in self.invariants.lost or self.servers[member].is_off
        } | {member for member in members if self._recovers(member)}

    def _recovers(self, member: MemberId) -> bool:
        """Return whether a running member has no vote, because it restores lost data."""
        process = self.servers[member].process if member in self.servers else None
        return process is not None and process.replica.raft.integrity is not Integrity.INTACT

    def member_at(self, number: int) -> MemberId:
        """Return the member that a fault selects by `number`."""
        members = self.configuration.members
        if number == LEADER:
            leader = self.simulated.leader()
            return members[0] if leader is None else leader.member
        return MemberId(number) if number in members else members[number % len(members)]


def _accepts_crdt_writes(parts: ServerParts) -> bool:
    """Return whether a server would accept a write to a CRDT subtree from a client with a session."""
    backend = parts.replica.frontend._router.mounts.by_opcode[OpCode.CRDT]
    return backend.accepts_writes(Caller(ConnectionId(0), "", session=1, epoch=1))


def _survives(voters: Sequence[MemberId], lost: set[MemberId]) -> bool:
    return len(lost) <= (len(voters) - 1) // 2
