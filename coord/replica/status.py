"""Composes the status of a server, for the status request, the four-letter words and the HTTP commands."""

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from coord.raft.candidate import Candidate
from coord.raft.configuration import MemberInfo
from coord.raft.leader import Leader
from coord.raft.types import MemberId
from coord.tree.configuration import NOTHING_ANNOUNCED
from coord.version import __version__
from coord_protocol.status import (
    ChainPhase,
    ChainStatus,
    ChangeStatus,
    LevelStatus,
    MemberStatus,
    Part,
    RequestCounts,
    Role,
    ServerStatus,
    SnapshotStatus,
    SubtreeStatus,
)

if TYPE_CHECKING:
    from coord.replica.replica import Replica

MAX_SUBTREES: Final = 20
"""Number of subtrees in a status: there may be thousands of policies, and monitoring asks each second."""


def role_of(replica: "Replica") -> Role:
    raft = replica.raft
    configuration = raft.configuration
    if isinstance(raft.role, Leader):
        return Role.LEADER
    if raft.member not in configuration.members:
        return Role.REMOVED if configuration.members else Role.JOINING
    if not configuration.has_vote(raft.member):
        return Role.LEARNER
    if isinstance(raft.role, Candidate) or raft.leader is None:
        return Role.CANDIDATE
    return Role.RECOVERING if raft.integrity else Role.FOLLOWER


def status_of(replica: "Replica") -> ServerStatus:
    raft, machine = replica.raft, replica.machine
    levels, cluster = machine.levels, machine.cluster
    sessions, leases, znodes = machine.leases.count()
    received, sent = replica.connections.count_traffic()
    subtrees, more_subtrees = _subtrees(replica)
    return ServerStatus(
        member=raft.member,
        role=role_of(replica),
        leader=raft.leader,
        term=raft.term,
        commit_index=raft.commit_index,
        applied_index=machine.applied_index,
        last_index=raft.last_index,
        log_start=raft.log.start.index,
        snapshot=SnapshotStatus(index=replica.snapshots.newest.index, bytes=replica.snapshots.size),
        sessions=sessions,
        leases=leases,
        lease_znodes=znodes,
        znodes=len(machine.znodes),
        connections=len(replica.connections.table),
        watches=replica.watches.count().watches,
        uptime_s=round(replica.now - replica.started_at, 3),
        wall_ms=replica.wall_ms,
        requests=RequestCounts(received=received, sent=sent, outstanding=len(replica.command_queue.slots)),
        latency=replica.requests.replies.latency.statistics(),
        disk=replica.log_writes.statistics(),
        version=__version__,
        level=LevelStatus(
            in_force=levels.in_force,
            known=levels.known,
            waits_for=tuple(levels.behind(raft.configuration.members)) if raft.is_leader else (),
        ),
        cluster_id=f"{cluster.id:016x}" if cluster is not None else None,
        members={member: _member(replica, member) for member in raft.configuration.members},
        is_handing_over=raft.is_leader and not raft.can_propose,
        change=ChangeStatus(
            doing=machine.members.doing(),
            failure=machine.members.failure,
            index=machine.members.membership.index,
        ),
        events=replica.event_log.events(),
        operator_socket=replica.config.operator_socket,
        subtrees=subtrees,
        more_subtrees=more_subtrees,
        unmerged=replica.background.pending.count_entries(),
        chain=_chain(replica),
    )


def _subtrees(replica: "Replica") -> tuple[tuple[SubtreeStatus, ...], int]:
    """Return the first subtrees with a policy, and the number of the others."""
    policies, pending = replica.machine.tree.policies, replica.background.pending
    if policies is None:
        return (), 0
    subtrees = [
        SubtreeStatus(path=path, policy=str(policies.policy_of(path)), unmerged=pending.count_entries(path))
        for path in sorted(policies.first(MAX_SUBTREES))
    ]
    return tuple(subtrees), len(policies.reads) - len(subtrees)


def _chain(replica: "Replica") -> ChainStatus | None:
    chained = replica.background.chained
    if not chained.is_active:
        return None
    member = chained.member
    return ChainStatus(
        version=member.version,
        members=tuple(process.member for process in member.order),
        phase=ChainPhase(member.phase.name.lower()),
        is_serving=member.may_serve(replica.now),
        dirty=len(member.updates),
    )


def _member(replica: "Replica", member: MemberId) -> MemberStatus:
    raft, configuration = replica.raft, replica.raft.configuration
    info = configuration.info_of(member) or MemberInfo(member, "")
    announced = replica.machine.members.announced.get(member, NOTHING_ANNOUNCED)
    part = Part.LEARNER if member in configuration.learners else Part.LEAVING
    status = MemberStatus(
        client=announced.client or info.client,
        peer=info.address or announced.peer,
        part=Part.VOTER if member in configuration.voters else part,
        level=replica.machine.levels.announced.get(member),
        link_problem=replica.config.link_problem(member),
    )
    if not isinstance(raft.role, Leader):
        return status
    if member == raft.member:
        return replace(status, match_index=raft.last_index, round_trip_ms=0.0, silent_ms=0)
    peer = raft.role.progress[member]
    return replace(
        status,
        match_index=peer.match_index,
        round_trip_ms=None if peer.round_trip is None else round(peer.round_trip * 1000, 3),
        silent_ms=round((replica.now - peer.contact) * 1000),
    )
