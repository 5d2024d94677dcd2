"""The turn of one member, without I/O.

The driver (`coord.server.driver`) calls these methods in each turn:

    advance_time(now, wall_ms)   sets the time of the turn
    handle(input)                takes one input; it is called for each input, in the order of arrival
    take_ready() → ReplicaReady  returns messages for other members, and writes for the disk
    apply(ready) → Replies       applies committed entries, and returns the replies to clients
    take_snapshot_work()         returns the disk's next work apart from the log, such as a piece of a snapshot

`coord/docs/contributing/architecture.md` follows a write and a read through these steps.

Most turns have no work for most parts of the replica. So a turn checks an attribute such as `is_idle` before it calls a
part. Without these checks, a client that waits for each reply costs the servers about 4 % more time (measured).
"""

from collections.abc import Callable, Sequence
from typing import Any, assert_never

from coord.core.frontend.frontend import Frontend
from coord.core.frontend.inputs import Closed, Drained, Opened, Received, Replies, TokenChecked
from coord.core.frontend.visibility import Viewer
from coord.core.raft import EntryBatch, MalformedMessage, MemberId
from coord.core.raft.ready import Ready
from coord.core.raft.types import Integrity
from coord.core.replica.applier import Applier
from coord.core.replica.core import Core
from coord.core.replica.disk_requests import (
    ChunkRead,
    DiskRequest,
    LogHashRead,
    PiecesRead,
    ProofRead,
    SnapshotAbandoned,
    SnapshotAnswer,
    SnapshotReceived,
    SnapshotSaved,
    SnapshotWritten,
)
from coord.core.replica.events import PeerRefused
from coord.core.replica.inputs import (
    DataLost,
    DiskSpaceChanged,
    FromPeer,
    Input,
    PeerLost,
    PeerUp,
    Persisted,
    RareInput,
    ReplicaReady,
    TransferLeadership,
)
from coord.core.replica.integrity.state_comparison import StateComparison
from coord.core.replica.messages import REPLICA_MESSAGES, FetchSnapshot, Forward, PeerMessage, SnapshotChunk
from coord.core.replica.status import StatusCollector
from coord.core.replica.subsystem import Subsystem, Subsystems
from coord.core.state.machine import Origin
from coord_protocol.status import ServerStatus

Frames = list[tuple[MemberId, Sequence[PeerMessage]]]
"""Messages for other members. Each item becomes one frame."""


class Replica:
    """One member. `coord.core.assembly.build_server` creates it."""

    def __init__(
        self,
        core: Core,
        frontend: Frontend,
        subsystems: Sequence[Subsystem],
        state_comparison: StateComparison,
    ) -> None:
        self.core = core
        self.frontend = frontend
        self.config = core.config
        self.raft = core.raft
        self.machine = core.machine
        self.member = core.raft.member
        self._subsystems = Subsystems(subsystems, core.schedule)
        self._status = StatusCollector(core, frontend, self._subsystems)
        origin = Origin(self.member, core.command_queue.incarnation)
        self._applier = Applier(
            self.machine,
            core.budget,
            origin,
            frontend.on_outcome,
            self._on_many_ended,
            self._on_applied,
            state_comparison,
        )
        self._postponed: list[SnapshotAnswer] = []
        """Inputs that may read the state, and that have arrived while a batch was partly applied."""
        self._message_handlers: dict[type, Callable[[MemberId, Any], None]] = {
            **dict.fromkeys(REPLICA_MESSAGES, self._subsystems.on_message),
            Forward: core.sender.on_forward,
            FetchSnapshot: lambda sender, fetch: core.snapshots.read_for_member(sender, fetch, self.now),
            SnapshotChunk: core.installation.on_chunk,
        }
        """Handlers of all messages that are not for Raft."""
        self._led_by = (self.raft.term, self.raft.leader)
        self.led_since = core.clock.now
        """Time at which the current leader became known to this member."""

    @property
    def now(self) -> float:
        """Time of the current turn, in seconds on the monotonic clock."""
        return self.core.clock.now

    @property
    def is_congested(self) -> bool:
        """Whether no more requests should be read from clients, because too many commands are not applied yet.

        In an outage, no command is added once the clients with a session are disconnected. Operators then need the
        status, so requests are read again.
        """
        frontend = self.frontend
        return self.core.command_queue.is_congested and bool(
            frontend.connections.by_session or not frontend.is_in_outage
        )

    @property
    def is_serving(self) -> bool:
        """Whether this member is the leader, or follows a leader."""
        return self.raft.leader is not None

    def status(self, viewer: Viewer | None = None) -> ServerStatus:
        """Return the status as `viewer` may see it; by default, as every client may see it."""
        return self._status.collect(viewer or Viewer(self.machine.znodes))

    # Inputs

    def advance_time(self, now: float, wall_ms: int) -> None:
        """Begin a turn."""
        core = self.core
        core.budget.begin()
        core.clock.now, core.clock.wall_ms = now, wall_ms
        if core.sender.proposer is not None:
            core.sender.proposer.advance_time(now)
        self.frontend.begin_turn(may_read=not self._applier.is_interrupted)

    def handle(self, item: Input) -> None:
        """Handle one input. Raises `RestartNeeded`."""
        if type(item) is Received:  # not a `match`, in which each class pattern costs a tenth of a read
            self.frontend.receive(item)
        elif type(item) is FromPeer:
            self._handle_messages(item)
        elif type(item) is Persisted:
            self.raft.persisted(item.token, self.core.clock.now)
            self._subsystems.on_progress(may_read=not self._applier.is_interrupted)
        else:
            self._handle_rare(item)

    def _handle_messages(self, item: FromPeer) -> None:
        now = self.core.clock.now
        try:
            for message in item.messages:
                handler = self._message_handlers.get(type(message))
                if handler is None:
                    self.raft.step(item.sender, message, now)  # type: ignore[arg-type]  # the other types have handlers
                else:
                    handler(item.sender, message)
        except MalformedMessage as error:
            self.core.environment.on_event(PeerRefused(item.sender, str(error)))

    def _handle_rare(self, item: RareInput) -> None:
        core = self.core
        match item:
            case Opened() | Drained() | Closed() | TokenChecked():
                self.frontend.handle(item)
            case PeerUp(member):
                core.reporter.event_log.peer_up(member, core.clock.wall_ms)
                self.raft.peer_up(member, self.now)
                core.sender.on_peer_up(member)
            case PeerLost(member):
                core.reporter.event_log.peer_lost(member, core.clock.wall_ms)
                self.raft.peer_lost(member, self.now)
            case TransferLeadership():
                self.raft.transfer_leadership(self.now)
            case DataLost():
                self.raft.lose_data(Integrity.LOST, self.now)
            case DiskSpaceChanged():
                self._subsystems.on_input(item)
            case _ if self._applier.is_interrupted:
                self._postponed.append(item)
            case _:
                self._handle_disk_answer(item)

    def _handle_disk_answer(self, item: SnapshotAnswer) -> None:
        snapshots, installation = self.core.snapshots, self.core.installation
        match item:
            case SnapshotWritten(log_id):
                snapshots.on_written(log_id)
            case SnapshotSaved():
                snapshots.on_saved(item, self.now)
            case SnapshotAbandoned(log_id):
                snapshots.on_abandoned(log_id, self.now)
            case ChunkRead():
                snapshots.on_read(item)
            case SnapshotReceived():
                installation.on_received(item, self.now)
            case PiecesRead():
                installation.on_pieces(item)
            case LogHashRead():
                self._subsystems.on_input(item)
            case ProofRead(question, proof):
                question.answer(proof)
            case _:
                assert_never(item)

    # Outputs

    def next_deadline(self) -> float:
        """Return the time of the next turn without any input. It may be in the past."""
        core, now = self.core, self.core.clock.now
        if self._applier.has_more or core.read_index.is_due or core.installation.is_read or core.installation.work:
            return now
        deadline = min(
            self.raft.next_deadline(),
            self.frontend.next_deadline(may_serve=not self.is_congested),
            core.sender.next_deadline(),
            self._subsystems.next_deadline(),
        )
        if core.read_index.count:
            deadline = min(deadline, core.read_index.next_deadline())
        if not core.snapshots.is_idle:
            deadline = min(deadline, core.snapshots.next_deadline(now))
        if core.installation.is_under_way:
            deadline = min(deadline, core.installation.next_deadline())
        return deadline

    def take_ready(self) -> ReplicaReady:
        """Return the work that follows from the inputs of this turn. Raises `RestartNeeded`."""
        core, raft, now = self.core, self.raft, self.core.clock.now
        # Raft's timeouts come after all inputs. After a long turn, or a pause of the process, acknowledgements and
        # heartbeats are still in the sockets, and they must count before an election starts.
        raft.advance_time(now)
        if core.installation.is_read:
            self._install_snapshot()
        has_leader_changed = (raft.term, raft.leader) != self._led_by
        if has_leader_changed:
            self._on_leader_changed()

        may_read = not self._applier.is_interrupted
        self.frontend.finish_requests(may_serve=may_read and not self.is_congested)
        if may_read and now >= core.schedule.due_at:
            core.installation.tick(now)
            self._subsystems.tick_background(now)
        if core.read_index.count:
            core.read_index.ask(raft, now)
        forwards = core.sender.send()
        self._subsystems.tick_urgent(now)

        ready = raft.take_ready()
        if ready.persist is not None and ready.persist.values:
            core.snapshots.stored(ready.persist.values)
        core.reporter.on_raft_ready(ready.events)
        for read in ready.reads:
            core.read_index.confirm(read.request, read.index)
        if has_leader_changed:
            core.read_index.repeat_uncommitted(raft.commit_index)
        return ReplicaReady(self._frames(ready, forwards), ready.persist, ready.committed)

    def _frames(self, ready: Ready, forwards: list[Forward]) -> Frames:
        """Return one frame for each member that gets messages in this turn. Raft's messages come first."""
        core = self.core
        messages: list[tuple[MemberId, PeerMessage]] = [*ready.messages]
        if forwards:
            assert self.raft.leader is not None, "commands are forwarded only to a known leader"
            messages += [(self.raft.leader, forward) for forward in forwards]
        if core.installation.is_under_way:
            messages += [(core.installation.source, fetch) for fetch in core.installation.take_fetches(self.now)]
        if core.outbox.messages:
            messages += core.outbox.messages
            core.outbox.messages.clear()
        if core.snapshots.chunks:
            messages += core.snapshots.take_chunks()
        if not messages:
            return []
        frames: dict[MemberId, list[PeerMessage]] = {}
        for to, message in messages:
            frames.setdefault(to, []).append(message)
        return [*frames.items()]

    def apply(self, turn: ReplicaReady) -> Replies:
        """Apply committed entries, as far as the time budget allows, and return the replies to clients."""
        core, applier = self.core, self._applier
        if turn.committed:
            applier.add(turn.committed)
        if applier.committed and not core.snapshots.is_freezing:
            applier.apply()
            self._subsystems.on_progress(may_read=not applier.is_interrupted)
        if not applier.is_interrupted:
            while self._postponed:
                self._handle_disk_answer(self._postponed.pop(0))
            if core.read_index.count:
                core.read_index.release(self.machine.applied_index, core.budget)
        assert self.machine.applied_index <= self.raft.commit_index, "only committed entries are applied"
        return self.frontend.take_replies()

    def take_snapshot_work(self) -> list[DiskRequest]:
        """Return the disk's next work apart from the log. The driver calls this at the end of a turn."""
        core = self.core
        if self._applier.is_interrupted:
            return []
        work = [] if core.snapshots.is_idle else core.snapshots.take_work(core.clock.now)
        if core.installation.work:
            work += core.installation.take_work()
        if core.outbox.disk_work:
            work += core.outbox.disk_work
            core.outbox.disk_work.clear()
        return work

    # Changes of the cluster and of the state

    def _on_leader_changed(self) -> None:
        leader = self.raft.leader
        self._led_by, self.led_since = (self.raft.term, leader), self.now
        self.frontend.on_leader(is_known=leader is not None)
        self.core.sender.on_leader_changed()

    def _install_snapshot(self) -> None:
        """Replace the state by a snapshot of another member, as soon as that snapshot is loaded."""
        core, index_before = self.core, self.machine.applied_index
        log_id = core.installation.log_id
        state = core.installation.take_state()
        if state is None or not self.raft.install(log_id, state.members.membership):
            return
        assert log_id.index > index_before, "a snapshot replaces an older state"
        self._applier.clear()
        self.machine.adopt(state)
        self.frontend.on_installed()
        core.sender.on_installed()
        core.snapshots.installed(log_id)
        self._subsystems.on_installed()
        core.reporter.on_installed(index_before)

    def _on_many_ended(self) -> None:
        self.frontend.close_departed()
        self.core.reporter.report_ended()

    def _on_applied(self, batch: EntryBatch) -> None:
        assert self.machine.applied_index == batch.last, "`_on_applied` is called only when the whole batch is applied"
        self.core.snapshots.applied(len(batch.data))
        self.frontend.on_applied()
        self.core.reporter.on_applied(batch)
        self.core.sender.on_applied(batch)
