"""One server without I/O: Raft, the state machine, and the connections of its clients.

The driver (`coord.server.driver`) calls these methods in each turn; `end_short_turn` may replace the last three:

    advance_time(now, wall_ms)   sets the time of the turn
    handle(input)                takes one input; called for each, in the order of arrival
    take_ready() → ReplicaReady  returns messages for other members, and writes for the disk
    apply(ready) → Replies       applies committed entries, and returns the replies to clients
    take_snapshot_work()         returns the next piece of a snapshot that is being written or received

The path of a write: `Requests` encodes it as a command. `CommandQueue` gives it a number, and puts the commands of the
turn into a block. The block goes to the `Proposer` of the leader: directly, or in a `Forward` message. The proposer
puts all blocks of a turn into one entry batch of the Raft log. Each member applies the batch with `Machine`. The member
that is connected to the client replies (`ReplyQueue`).
"""

import dataclasses
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import assert_never

from msgspec.structs import replace

from coord.backends.chain.member import ChainMember
from coord.backends.chain.reads import ChainReads
from coord.backends.crdt.deltas import DeltaStore
from coord.config import ReplicaConfig
from coord.crdt.delta import DeltaId
from coord.frontend.budget import Budget
from coord.frontend.command_queue import CommandQueue
from coord.frontend.connection import Phase, Slot, ignore_outcome
from coord.frontend.connections import Connections
from coord.frontend.durations import Durations
from coord.frontend.inputs import Closed, Opened, Received, Replies
from coord.frontend.passwords import SECRET_BYTES
from coord.frontend.read_index import ReadIndexWaiters
from coord.frontend.reads import Reads
from coord.frontend.replica_requests import ReplicaRequests
from coord.frontend.requests import Frontend
from coord.frontend.visibility import Viewer
from coord.raft import EntryBatch, MalformedMessage, MemberId, Raft, Stored
from coord.raft.candidate import Candidate
from coord.raft.configuration import MemberInfo, Membership
from coord.raft.follower import Follower
from coord.raft.leader import Leader
from coord.raft.messages import AppendReply
from coord.raft.types import BEGINNING, Integrity, LogId
from coord.replica.applier import Applier
from coord.replica.background import Background
from coord.replica.event_log import EventLog
from coord.replica.events import (
    ClusterKnown,
    ContentRefused,
    Event,
    FeatureLevelRaised,
    MembersKnown,
    PeerRefused,
    SnapshotInstalled,
)
from coord.replica.inputs import (
    DataLost,
    DiskRoom,
    FromPeer,
    HandOver,
    Input,
    PeerLost,
    PeerUp,
    Persisted,
    RareInput,
    ReplicaReady,
    Woken,
)
from coord.replica.leadership.proposer import Proposer
from coord.replica.messages import (
    ChainReport,
    FetchSnapshot,
    Forward,
    PeerMessage,
    RelayedAppend,
    ReplicaMessage,
    SnapshotChunk,
)
from coord.replica.restart import AddedAgain
from coord.replica.snapshots.disk_work import (
    ChunkRead,
    LogHashRead,
    PiecesRead,
    ProofRead,
    SnapshotAbandoned,
    SnapshotReceived,
    SnapshotSaved,
    SnapshotWork,
    SnapshotWritten,
)
from coord.replica.snapshots.installer import SnapshotInstaller
from coord.replica.snapshots.writer import SnapshotWriter
from coord.tree import commands
from coord.tree.admission import Inadmissible, admit
from coord.tree.configuration import NOTHING_ANNOUNCED
from coord.tree.machine import Machine, Origin
from coord.tree.origins import CLUSTER_SENDER
from coord.tree.snapshots import Loader
from coord.tree.state import ReplicatedState
from coord.tree.watches import Watches
from coord.version import __version__
from coord_protocol.policies import policy_path
from coord_protocol.status import (
    ChangeStatus,
    FeatureLevelStatus,
    MemberStatus,
    Part,
    RequestCounts,
    Role,
    ServerStatus,
    SnapshotStatus,
    SubtreeStatus,
)

MAX_EARLY_BLOCKS = 1000
"""Number of blocks from other members that a new leader keeps until it can propose. Others are resent later."""

MAX_ENDED = 500
"""Number of ended sessions and leases that are handled together: less than a millisecond of work."""

MAX_SUBTREES = 20
"""Number of subtrees in a status: there may be thousands of policies, and monitoring asks each second."""


@dataclass(slots=True)
class _Reported:
    """Values of the latest events, to report changes only. A class of its own: Python is slower with over 30
    attributes."""

    level: int
    membership: Membership | None = None
    is_cluster_known: bool = False


class Replica:
    def __init__(
        self,
        config: ReplicaConfig,
        stored: Stored,
        incarnation: int,
        now: float,
        jitter: Callable[[], float],
        entropy: Callable[[int], bytes],
        on_event: Callable[[Event], None] = lambda event: None,
        state: Iterable[bytes] = (),
        stopwatch: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """Create a replica from what its disk has stored.

        `incarnation`: higher at each start of this member. `jitter`: returns a random number in [0, 1). `entropy(n)`:
        returns n unpredictable bytes. `on_event`: called with events for the server's log. `state`: pieces
        of the snapshot at `stored.snapshot`. `stopwatch`: returns seconds, to limit the length of a turn.
        """
        self.member = config.raft.member
        self.config = config
        self.started_at = self.now = now
        self.watches, crdt_watches = self._new_watches()
        self.machine = Machine(self.watches, config.feature_level)
        if stored.snapshot != BEGINNING:
            self._load(state)
            assert self.machine.applied_index == stored.snapshot.index, "the content is of another snapshot"
            stored = replace(stored, membership=self.machine.members.membership)
        self.raft = Raft(config.raft, stored, now, jitter)
        self.command_queue = CommandQueue(self.member, incarnation, config.max_outstanding_bytes)
        self.read_waiters = ReadIndexWaiters()
        self.connections = Connections(
            config, self.machine, self.watches, self.command_queue, self.read_waiters, on_event
        )
        self.connections.now = now
        self.reads = Reads(self.machine, self.watches, self.status, config.max_frame_bytes, on_event)
        self.snapshots = SnapshotWriter(config, self.raft, self.machine, stored.snapshot, on_event)
        self.installation = SnapshotInstaller(config, self.raft, on_event)
        first_delta = DeltaId.first(self.member, incarnation, entropy(8))
        deltas = DeltaStore(self.machine, crdt_watches, self.raft.log, first_delta, stored.values)
        self.background = Background(config, self.raft, self.machine, self.installation, now, on_event, deltas)
        chain_reads = ChainReads(self.machine, self.connections)
        self.chain = ChainMember(self.raft, self.machine, self.command_queue, chain_reads, on_event)
        self.budget = Budget(stopwatch, config.turn_budget)
        parts = self.machine, self.command_queue, self.read_waiters, self.connections, self.reads, chain_reads
        frontend = Frontend(config, *parts, self.budget, on_event, entropy)
        self.requests = ReplicaRequests(frontend, self.raft, self.snapshots, self.background)
        origin = Origin(self.member, incarnation)
        self._applier = Applier(
            self.machine, self.budget, origin, self.requests.replies.on_outcome, self._on_pause, self._on_applied
        )
        self._entropy = entropy
        self._on_event = on_event
        self.event_log = EventLog(self.member)
        self.log_writes = Durations()
        """Times spent waiting for writes to the log on disk, including the sync. The disk adds them."""
        self.wall_ms = 0
        self._proposer: Proposer | None = None
        """Set as soon as this leader can propose."""
        self.led_since = now
        """Time at which the current leader became known to this member."""
        self._early: list[bytes] = []
        """Blocks from other members that wait until this leader can propose."""
        self._led_by = (self.raft.term, self.raft.leader)
        self._must_resend = True
        self._moved_at = now
        """Time of the latest progress of the command queue: a command was applied, or all were resent."""
        self._reported = _Reported(self.machine.feature_levels.in_force)

    def _new_watches(self) -> tuple[Watches, Watches]:
        """Return the watches that the log fires, and those that CRDT subtrees fire."""
        watches = Watches(max_bytes=self.config.max_watch_bytes)
        return watches, watches

    # -- inputs

    def advance_time(self, now: float, wall_ms: int) -> None:
        self.budget.begin()
        self.now = self.connections.now = now
        self.wall_ms = wall_ms
        if self._proposer is not None:
            self._proposer.advance_time(now)
        self.connections.close_strangers()
        self.requests.intake.begin(self._applier.is_interrupted)

    def handle(self, item: Input) -> None:
        # Not `match` for the frequent inputs: each class pattern takes as long as a tenth of a read.
        if type(item) is Received:
            connection = self.connections.table.get(item.connection)
            if connection is not None:
                self.requests.intake.receive(connection, item.data)
        elif type(item) is FromPeer:
            try:
                for message in item.messages:
                    if isinstance(message, ReplicaMessage):
                        self._on_replica_message(item.sender, message)
                    else:
                        self.raft.step(item.sender, message, self.now)
            except MalformedMessage as error:
                self._on_event(PeerRefused(item.sender, str(error)))
        elif type(item) is Persisted:
            self.raft.persisted(item.token, self.now)
            if not self._applier.is_interrupted:  # reads behind a write would see half of a merge
                self.requests.saved()
            if self.chain.is_active:
                self.chain.update()
        else:
            self._handle_rare(item)

    def _handle_rare(self, item: RareInput) -> None:
        match item:
            case Opened():
                self.connections.open(item)
            case Closed():
                self.connections.forget(item.connection)
            case PeerUp():
                self.event_log.peer_up(item.member, self.wall_ms)
                self.raft.peer_up(item.member, self.now)
                if item.member == self.raft.leader:
                    self._must_resend = True
            case PeerLost():
                self.event_log.peer_lost(item.member, self.wall_ms)
                self.raft.peer_lost(item.member, self.now)
            case HandOver():
                self.raft.transfer_leadership(self.now)
            case DataLost():
                self.raft.lose_data(Integrity.LOST, self.now)
            case DiskRoom(has_room):
                self.background.disk_space.changed(self.now, has_room=has_room)
                self._on_event(item)
            case Woken():
                pass
            case _ if self._applier.is_interrupted:
                self._applier.postponed.append(item)
            case SnapshotWritten():
                self.snapshots.on_written(item.log_id)
            case SnapshotSaved():
                self.snapshots.on_saved(item, self.now)
            case SnapshotAbandoned(log_id):
                self.snapshots.on_abandoned(log_id, self.now)
            case ChunkRead():
                self.snapshots.on_read(item)
            case SnapshotReceived():
                self.installation.on_received(item, self.now)
            case PiecesRead():
                self.installation.on_pieces(item)
            case LogHashRead():
                self.background.log_comparison.on_read(item)
            case ProofRead(question, proof):
                question.answer(proof)
            case _:
                assert_never(item)

    # -- outputs

    def next_deadline(self) -> float:
        """Return the time of the next turn without any input. It may be in the past."""
        if (
            self._applier.has_more
            or self.command_queue.is_fresh
            or self.connections.has_more
            or self.read_waiters.is_due
        ):
            return self.now  # since the last turn was applied
        if self.connections.waiting and not self.is_congested:
            return self.now
        if self._must_resend and self._can_send_commands():  # this leader can propose since then
            return self.now
        if self.snapshots.has_work(self.now) or self.installation.has_work():
            return self.now
        deadline = min(
            self.raft.next_deadline(),
            self.connections.next_deadline(),
            self.read_waiters.next_deadline(),
            self.snapshots.next_deadline(),
            self.background.next_deadline,
            self.chain.next_deadline,
        )
        if self._proposer is not None:
            if self._proposer.held_until < deadline:
                deadline = self._proposer.held_until
        elif self.raft.leader is None:
            deadline = min(deadline, self.requests.read_only.next_deadline())
        if self.installation.is_under_way:
            deadline = min(deadline, self.installation.next_deadline())
        if self.command_queue.outstanding_bytes and self._can_send_commands():
            deadline = min(deadline, self._moved_at + self.config.resend_after)
        return deadline

    @property
    def is_congested(self) -> bool:
        """Whether no more requests should be read from clients, because too many commands are not applied yet."""
        return self.command_queue.is_full or self.command_queue.has_rest

    @property
    def is_serving(self) -> bool:
        """Whether this server is the leader, or follows one."""
        return self.raft.leader is not None

    def end_short_turn(self, batch: Sequence[Input]) -> list[tuple[MemberId, Sequence[PeerMessage]]] | None:
        """Return the frames to send after `batch` is handled; None if it needs a full turn.

        The only inputs of a short turn are acknowledgements that commit nothing. Half of the turns of a single write
        are of this kind: the disk's answer on each member, and the second follower's answer on the leader. There is
        nothing to propose, write or apply, so they end without `take_ready` and `apply`.

        The next full turn then handles these inputs first. So a wrong decision here can delay work until
        `next_deadline`, but cannot lose it.
        """
        for item in batch:
            if type(item) is FromPeer:
                if len(item.messages) != 1 or type(item.messages[0]) is not AppendReply:
                    return None
            elif type(item) is not Persisted:
                return None
        raft = self.raft
        if raft.outbox or self.now >= self.background.due_at or self.now >= self.chain.next_deadline:
            return None
        role = raft.role
        if type(role) is Leader:
            return [] if role.try_short_turn(raft) else None
        if type(role) is not Follower or raft.leader is None:
            return None
        role.finish_turn(raft)
        outbox, raft.outbox = raft.outbox, []
        return [(to, [message]) for to, message in outbox]

    def take_ready(self) -> ReplicaReady:
        """Return what follows from the inputs of this turn."""
        # Raft's timeouts come after all inputs: after a long turn, or a pause of the process, acknowledgements and
        # heartbeats are still in the sockets, and must count before an election starts.
        self.raft.advance_time(self.now)
        if self.installation.is_read:
            self._install_snapshot()
        if self.raft.term != self._led_by[0] or self.raft.leader != self._led_by[1]:
            self._follow_leader()
        if self.raft.leader is None:
            self.requests.read_only.tick()
        self.connections.close_unconfirmed()

        # Requests and commands. Nothing may read the state while an entry batch is applied in part.
        can_read = not self._applier.is_interrupted
        if can_read and self.connections.waiting and not self.is_congested:
            self.requests.intake.go_on()
        self.connections.flush_touches()
        announcements: Sequence[tuple[MemberId, PeerMessage]] = ()
        if can_read and self.now >= self.background.due_at:
            due, announcements = self.background.run(self.now, self._proposer)
            for command in due:
                self._propose_own(command)
        self.read_waiters.ask(self.raft, self.now)
        forwards = self._send_commands()
        if self.chain.is_active:
            announcements = [*announcements, *self.chain.tick(self.now)]

        # Raft decides what is sent, written and applied.
        ready = self.raft.take_ready()
        if ready.persist is not None and ready.persist.values:
            self.snapshots.stored(ready.persist.values)
        membership = self.raft.log.memberships[-1]
        if membership is not self._reported.membership:
            self._reported.membership = membership
            self._on_event(MembersKnown(membership))
        for event in ready.events:
            self.event_log.on_raft_event(event, self.wall_ms)
            self._on_event(event)

        # One frame for each member: its Raft messages, then forwarded commands and snapshots.
        messages: dict[MemberId, list[PeerMessage]] = {}
        for to, message in ready.messages:
            messages.setdefault(to, []).append(message)
        if forwards:
            assert self.raft.leader is not None
            messages.setdefault(self.raft.leader, []).extend(forwards)
        if self.installation.is_under_way:
            for fetch in self.installation.take_fetches(self.now):
                messages.setdefault(self.installation.source, []).append(fetch)
        for to, announcement in announcements:
            messages.setdefault(to, []).append(announcement)
        if self.snapshots.chunks:
            for to, chunk in self.snapshots.take_chunks():
                messages.setdefault(to, []).append(chunk)
        notices = [(to, [notice]) for to, notice in ready.notices] if ready.notices else ()
        frames: list[tuple[MemberId, Sequence[PeerMessage]]] = [*messages.items()] if messages else []
        return ReplicaReady(frames, notices, ready.persist, ready.committed, ready.reads)

    def apply(self, turn: ReplicaReady) -> Replies:
        """Apply committed entries, as far as the time budget allows, and return the replies to clients."""
        for read in turn.reads:
            self.read_waiters.confirm(read.request, read.index)
        applier = self._applier
        if self.snapshots.is_freezing or self.background.comparison.is_freezing:
            applier.queue(turn.committed)
        elif turn.committed or applier.has_more:
            applier.apply(turn.committed)
            self.requests.replies.sample_latency()
            self.chain.update()
            if not applier.is_interrupted:
                postponed, applier.postponed = applier.postponed, []
                for item in postponed:
                    self.handle(item)
                self.requests.saved()
                self.requests.members.tick()
        if not applier.is_interrupted:
            self.read_waiters.release(self.machine.applied_index, self.budget)
        assert self.machine.applied_index <= self.raft.commit_index, "only committed entries are applied"
        return self.connections.take_replies()

    def take_snapshot_work(self) -> list[SnapshotWork]:
        """Return the disk's next work for snapshots. Called at the end of the turn."""
        if self._applier.is_interrupted:
            return []
        work = self.snapshots.take_work(self.now)
        if self.installation.has_work():
            work += self.installation.take_work()
        if self.background.log_comparison.work:
            work += self.background.take_work()
        if self.requests.proofs.waiting:
            work += self.requests.proofs.take_work()
        return work

    # -- status

    @property
    def role(self) -> Role:
        """Role of this member as operators see it."""
        raft = self.raft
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

    def status(self, viewer: Viewer | None = None) -> ServerStatus:
        """Return the status as `viewer` may see it; by default, as every client may see it."""
        raft, machine = self.raft, self.machine
        viewer = viewer or Viewer(machine.znodes)
        levels, cluster = machine.feature_levels, machine.cluster
        sessions, leases, znodes = machine.leases.count()
        received, sent = self.connections.count_traffic()
        subtrees, more_subtrees = self._subtree_statuses(viewer)
        events = self.event_log.events(viewer)
        return ServerStatus(
            member=raft.member,
            role=self.role,
            leader=raft.leader,
            term=raft.term,
            commit_index=raft.commit_index,
            applied_index=machine.applied_index,
            last_index=raft.last_index,
            log_start=raft.log.start.index,
            snapshot=SnapshotStatus(index=self.snapshots.newest.index, bytes=self.snapshots.size),
            sessions=sessions,
            leases=leases,
            lease_znodes=znodes,
            znodes=len(machine.znodes),
            state_bytes=machine.state_bytes,
            max_state_bytes=machine.tree.max_bytes,
            connections=len(self.connections.table),
            watches=self.watches.count().watches,
            uptime_s=round(self.now - self.started_at, 3),
            wall_ms=self.wall_ms,
            requests=RequestCounts(received=received, sent=sent, outstanding=len(self.command_queue.slots)),
            latency=self.requests.replies.latency.statistics(),
            disk=self.log_writes.statistics(),
            version=__version__,
            feature_level=FeatureLevelStatus(
                in_force=levels.in_force,
                known=levels.known,
                waits_for=tuple(levels.behind(raft.configuration.members)) if raft.is_leader else (),
            ),
            cluster_id=f"{cluster.id:016x}" if cluster is not None else None,
            members={member: self._member_status(member) for member in raft.configuration.members},
            is_handing_over=raft.is_leader and not raft.can_propose,
            change=ChangeStatus(
                doing=machine.members.doing(),
                failure=machine.members.failure,
                index=machine.members.membership.index,
            ),
            events=events,
            operator_socket=self.config.operator_socket,
            subtrees=subtrees,
            more_subtrees=more_subtrees,
            unmerged=self.background.deltas.count_entries(),
            chain=self.chain.status(self.now),
            is_filtered=viewer.refusals > 0,
        )

    def _subtree_statuses(self, viewer: Viewer) -> tuple[tuple[SubtreeStatus, ...], int]:
        """Return the first subtrees with a policy that `viewer` sees, and the number of the others."""
        policies, deltas = self.machine.tree.policies, self.background.deltas
        if policies is None:
            return (), 0
        subtrees = [
            SubtreeStatus(path=path, policy=str(policies.policy_of(path)), unmerged=deltas.count_entries(path))
            for path in sorted(policies.first(MAX_SUBTREES))
            if not viewer.is_spent and viewer.sees(path) and viewer.sees_data(policy_path(path))
        ]
        return tuple(subtrees), len(policies.reads) - len(subtrees)

    def _member_status(self, member: MemberId) -> MemberStatus:
        raft, configuration = self.raft, self.raft.configuration
        info = configuration.info_of(member) or MemberInfo(member, "")
        announced = self.machine.members.announced.get(member, NOTHING_ANNOUNCED)
        part = Part.LEARNER if member in configuration.learners else Part.LEAVING
        status = MemberStatus(
            client=announced.client or info.client,
            peer=info.address or announced.peer,
            part=Part.VOTER if member in configuration.voters else part,
            feature_level=self.machine.feature_levels.announced.get(member),
            link_problem=self.config.link_problem(member),
        )
        if not isinstance(raft.role, Leader):
            return status
        if member == raft.member:
            return dataclasses.replace(status, match_index=raft.last_index, round_trip_ms=0.0, silent_ms=0)
        peer = raft.role.progress[member]
        return dataclasses.replace(
            status,
            match_index=peer.match_index,
            round_trip_ms=None if peer.round_trip is None else round(peer.round_trip * 1000, 3),
            silent_ms=round((self.now - peer.contact) * 1000),
        )

    # -- inside: snapshots

    def _load(self, pieces: Iterable[bytes]) -> None:
        loader = Loader(self.config.feature_level)
        for piece in pieces:
            loader.add(piece)
        self.machine.adopt(loader.finish())

    def _install_snapshot(self) -> None:
        installation = self.installation
        log_id = installation.log_id
        state = installation.take_state()
        if state is not None and self.raft.install(log_id, state.members.membership):
            self._adopt(state, log_id)

    def _adopt(self, state: ReplicatedState, log_id: LogId) -> None:
        """Replace the state by that of another member's snapshot.

        Clients are disconnected: they missed watch events. When they reconnect, their watches are compared with the new
        state, and they repeat requests that had no reply.
        """
        before = self.machine.applied_index
        assert log_id.index > before, "a snapshot replaces an older state"
        for connection in list(self.connections.table.values()):
            if connection.phase is not Phase.HANDSHAKE:
                self.connections.close(connection)
        self._applier.clear()
        self.machine.adopt(state)
        self.background.deltas.on_new_state()
        self._reported.level = self.machine.feature_levels.in_force
        taken = self.machine.origins.get(self.member)
        if taken is not None and taken.incarnation == self.command_queue.incarnation:
            self.command_queue.skip(taken.last_seq)
        self._check_not_added_again()
        self.snapshots.installed(log_id)
        self.background.comparison.cancel()
        self.chain.update()
        self._on_event(SnapshotInstalled(log_id.index, before))
        self._report_cluster()

    # -- inside: commands on their way

    def _follow_leader(self) -> None:
        """React to a new leader: resend commands that the previous one may have lost, and stop proposing if it was
        us."""
        self._led_by = (self.raft.term, self.raft.leader)
        self.led_since = self.now
        self._must_resend = True
        self._proposer = None
        self._early = []
        self.requests.read_only.leader_is(self.raft.leader)
        self.connections.leader_is(self.raft.leader is not None)
        if self.raft.leader is not None:
            self._announce()

    def _send_commands(self) -> list[Forward]:
        """Pass the commands of our clients to the leader. Returns the messages for it, if it is another member."""
        blocks = self.command_queue.seal()
        if not self._can_send_commands():
            self._must_resend = True
            return []
        if self.command_queue.outstanding_bytes and self._moved_at + self.config.resend_after <= self.now:
            self._must_resend = True
        if self._must_resend:
            blocks = self.command_queue.unapplied()
            self._must_resend = False
            self._moved_at = self.now
        proposer = self._proposer
        if proposer is None:
            return list(map(Forward, blocks)) if blocks else []
        for block in blocks:
            proposer.accept(block)
        proposer.propose(self.now, self.wall_ms)
        return []

    def _can_send_commands(self) -> bool:
        """Whether there is a leader that takes commands: another member, or this one as soon as it can propose."""
        return self._proposer is not None or (self.raft.leader is not None and not self.raft.is_leader)

    def _on_replica_message(self, sender: MemberId, message: ReplicaMessage) -> None:
        match message:
            case Forward(block):
                if self.raft.is_leader:
                    try:
                        block, reason = admit(block, sender)
                    except Inadmissible as error:
                        raise MalformedMessage(str(error)) from error
                    if reason:
                        self._on_event(ContentRefused(sender, f"a command that this release does not know: {reason}"))
                    self._accept_forwarded(block)
            case FetchSnapshot():
                self.snapshots.lend(sender, message, self.now)
            case SnapshotChunk():
                self.installation.on_chunk(sender, message)
            case ChainReport() | RelayedAppend():
                self.chain.on_message(sender, message)
            case _:
                self.background.on_message(sender, message, self.now)

    def _accept_forwarded(self, block: bytes) -> None:
        if self._proposer is not None:
            self._proposer.accept(block)
        elif len(self._early) < MAX_EARLY_BLOCKS:
            self._early.append(block)

    def _start_proposing(self) -> None:
        """Start to propose: the no-op of our term is applied, so that all committed entries are."""
        assert self._proposer is None, "leadership starts once in a term"
        proposer = self._proposer = Proposer(self.config, self.raft, self.machine, self.snapshots, self.now)
        if self.machine.cluster is None:
            cluster_id = int.from_bytes(self._entropy(8), "big") >> 1 | 1
            command = commands.init_cluster(
                cluster_id, self._entropy(SECRET_BYTES), closed_root=self.config.closed_root
            )
            # With the term as incarnation, each leader that finds no cluster is a new sender.
            proposer.accept(commands.block(CLUSTER_SENDER, self.raft.term, 1, [command]))
        for block in self._early:
            proposer.accept(block)
        self._early = []
        self._must_resend = True
        self.background.hurry(self.now)

    # -- inside: applied entries

    def _on_pause(self) -> None:
        if len(self.machine.ended) > MAX_ENDED:
            self._report_ended()

    def _report_ended(self) -> None:
        """Close the connections of ended sessions, and add the ended sessions and leases to the event log."""
        machine = self.machine
        self.connections.close_departed()
        if machine.ended:
            self.event_log.ended(machine.ended, machine.wall_ms, machine.znodes)
            machine.ended.clear()

    def _on_applied(self, batch: EntryBatch) -> bool:
        """Return whether no more batches may be applied in this turn."""
        machine, last = self.machine, batch.last
        assert machine.applied_index == last, "the whole batch is applied"
        reported = self._reported
        if machine.feature_levels.in_force != reported.level:
            reported.level = machine.feature_levels.in_force
            self._on_event(FeatureLevelRaised(reported.level))
        self.snapshots.applied(len(batch.data))
        if machine.departed or machine.ended:
            self._report_ended()
        alerts = machine.tree.alerts
        if alerts:
            for alert in alerts:
                self._on_event(alert)
            alerts.clear()
        if self.command_queue.trim():
            self._moved_at = self.now
        if batch.is_configuration:
            self._on_configuration()
        elif not batch.data:
            if self.raft.is_leader and batch.term == self.raft.term:
                self._start_proposing()
        elif not reported.is_cluster_known:
            self._report_cluster()
        levels = machine.feature_levels
        if levels.in_force < levels.known and not levels.behind(self.raft.configuration.members):
            self.background.hurry(self.now)  # the first clients of a new cluster may need the newest level
        if self.background.comparison.on_applied(last, self.now):
            self.background.hurry(self.now)
            return True
        return False

    def _on_configuration(self) -> None:
        self._check_not_added_again()
        if self._proposer is not None:
            self._proposer.members_are((0, *self.machine.members.membership.configuration.members))

    def _check_not_added_again(self) -> None:
        """Raise `AddedAgain` if the cluster has forgotten the numbers of our commands: it would ignore all new ones."""
        machine, queue = self.machine, self.command_queue
        taken = machine.origins.get(queue.member)
        is_counted = taken is not None and (taken.incarnation, taken.last_seq) >= (queue.incarnation, queue.applied)
        if queue.applied and not is_counted and machine.members.knows(queue.member):
            raise AddedAgain(MemberId(queue.member))

    def _announce(self) -> None:
        """Send our addresses and level to each new leader. Its state may come from a snapshot without them."""
        config = self.config
        addresses = config.client_address, config.peer_address
        self._propose_own(commands.announce(self.member, *addresses, config.directory_id, config.feature_level))

    def _propose_own(self, command: bytes) -> None:
        """Propose a command of this server itself."""
        self.command_queue.add(command, Slot(None, 0, self.now, finish=ignore_outcome))

    def _report_cluster(self) -> None:
        cluster = self.machine.cluster
        if cluster is not None and not self._reported.is_cluster_known:
            self._reported.is_cluster_known = True
            self._on_event(ClusterKnown(cluster.id))
