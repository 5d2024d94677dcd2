"""One reader without I/O: a copy of the state, and the connections of its clients."""

from collections import deque
from collections.abc import Callable, Sequence
from math import inf
from typing import NamedTuple, NoReturn, assert_never

from coord.backends.chain.reads import ChainReads
from coord.config import ReplicaConfig
from coord.frontend.budget import Budget
from coord.frontend.command_queue import CommandQueue
from coord.frontend.connections import Connections
from coord.frontend.inputs import Closed, ConnectionId, Opened, Received, Replies
from coord.frontend.read_index import ReadIndexWaiters
from coord.frontend.reads import Reads
from coord.frontend.requests import Frontend
from coord.frontend.visibility import Viewer
from coord.raft.types import EntryBatch
from coord.readers.messages import (
    AddWatch,
    Answer,
    Applied,
    Apply,
    AskIndex,
    ChainState,
    Commands,
    Congested,
    Disconnect,
    Fire,
    IndexKnown,
    LeaderIs,
    Numbered,
    Probe,
    ProbeReply,
    ToMember,
    ToReader,
)
from coord.readers.requests import ReaderRequests
from coord.replica.applier import Applier
from coord.replica.events import Event
from coord.replica.inputs import Input
from coord.replica.replica import MAX_ENDED
from coord.tree.acl import Acl
from coord.tree.machine import Machine, Origin, Outcome
from coord.tree.watches import TooManyWatches, Watches
from coord_protocol.paths import parent_of


class Start(NamedTuple):
    """Data that a new reader gets from its member, besides the state."""

    config: ReplicaConfig
    origin: Origin
    applied_commands: int
    """Number of the member's last applied command."""


class Reader:
    def __init__(
        self,
        start: Start,
        machine: Machine,
        now: float,
        published: Callable[[], int],
        entropy: Callable[[int], bytes],
        on_event: Callable[[Event], None],
        stopwatch: Callable[[], float],
    ) -> None:
        """`machine`: a copy of the member's. `published`: returns the index from `ReplicaWithReaders.publish`. For the
        other functions, see `Replica`."""
        config = start.config
        self.machine = machine
        self.watches = Watches(max_bytes=config.max_watch_bytes)
        _detach(machine, self.watches)
        self.command_queue = CommandQueue(*start.origin, config.max_outstanding_bytes, _encode_block)
        self._read_waiters = ReadIndexWaiters(retry_after=inf)  # the member repeats its own rounds
        self.connections = Connections(config, machine, self.watches, self.command_queue, self._read_waiters, on_event)
        self.connections.now = now
        self.reads = Reads(machine, self.watches, _no_status, config.max_frame_bytes, on_event)
        self._budget = Budget(stopwatch, config.turn_budget)
        self.chain_reads = ChainReads(machine, self.connections)
        parts = machine, self.command_queue, self._read_waiters, self.connections, self.reads, self.chain_reads
        self.requests = ReaderRequests(Frontend(config, *parts, self._budget, on_event, entropy), self._send)
        for_batch = Budget(stopwatch, config.turn_budget)
        self._applier = Applier(machine, for_batch, start.origin, self._on_outcome, self._on_pause, self._on_applied)
        self._published = published
        self.inbox: deque[ToReader] = deque()
        """The member's stream. A turn must follow each addition."""
        self.outbox: list[bytes] = []
        """Frames for the member. The driver sends and removes them after each turn."""
        self._has_leader = False
        self._is_member_congested = False
        self._applied_commands = start.applied_commands
        self._numbered: deque[Numbered] = deque()
        """Number ranges of this reader's unapplied commands in the member's queue."""
        self._begun = machine.applied_index
        """Last index of the newest batch that is applied, at least in part, or is `_awaited`."""
        self._awaited: EntryBatch | None = None
        """Batch that waits for its `Applied`. Requests wait too, as in the middle of a batch."""
        self._within_batch: deque[ToReader] = deque()
        """Unhandled messages between `Apply` and `Applied`."""
        self._barrier = 0
        self._behind_barrier: list[Input] = []
        """Inputs that wait until `_begun` has reached `_barrier`. In an unused reader, that lasts until the next probe
        or client (`ReaderLink.has_clients`)."""

    @property
    def is_congested(self) -> bool:
        """Whether no more requests may be read from clients."""
        queue = self.command_queue
        return bool(self._behind_barrier) or queue.is_full or queue.has_rest or self._is_member_congested

    def next_deadline(self) -> float:
        """Return the time of the next turn without any input. It may be in the past."""
        connections = self.connections
        if (
            self.inbox
            or self._applier.has_more
            or self.command_queue.is_fresh
            or connections.has_more
            or self._read_waiters.is_due
            or (connections.waiting and not self.is_congested and self._awaited is None)
        ):
            return connections.now
        if self._has_leader:
            return connections.next_deadline()
        return min(connections.next_deadline(), self.requests.read_only.next_deadline())

    def turn(self, inputs: Sequence[Input], now: float) -> Replies:
        """Handle the member's stream, then the inputs from clients. Return the replies."""
        connections, intake, applier = self.connections, self.requests.intake, self._applier
        connections.now = now
        if not self._behind_barrier:  # keep the barrier while inputs wait: a moving one might never be reached
            self._barrier = self._published()
        self._behind_barrier += inputs
        if self.inbox or applier.has_more:
            self._follow_stream()
        if not applier.is_interrupted:
            self._read_waiters.release(self.machine.applied_index, self._budget)
        self._budget.begin()
        is_held = applier.is_interrupted or self._awaited is not None
        intake.begin(is_held)
        if self._begun >= self._barrier:
            self._handle_inputs()
        if not self._has_leader:
            self.requests.read_only.tick()
        connections.close_unconfirmed()
        if connections.waiting and not is_held and not self.is_congested:
            intake.go_on()
        connections.close_strangers()
        connections.flush_touches()
        self._read_waiters.ask(self, now)
        self.outbox += self.command_queue.seal()
        replies = connections.take_replies()
        for closed in replies.closing:
            self.requests.on_closed(closed)
        return replies

    def read_index(self, request: int, now: float) -> None:
        self._send(AskIndex(request))

    def _send(self, message: ToMember) -> None:
        self.outbox.append(message.encode())

    def _handle_inputs(self) -> None:
        inputs, self._behind_barrier = self._behind_barrier, []
        table, receive = self.connections.table, self.requests.intake.receive
        for item in inputs:
            if type(item) is Received:
                connection = table.get(item.connection)
                if connection is not None:
                    if not item.data:
                        self.requests.on_drained(connection.id)
                    receive(connection, item.data)
            elif type(item) is Opened:
                self.connections.open(item)
            elif type(item) is Closed:
                self.connections.forget(item.connection)
                self.requests.on_closed(item.connection)

    # -- the member's stream

    def _follow_stream(self) -> None:
        """Handle messages in order, until the budget is spent. Each waits until the batch before it is applied."""
        applier, budget = self._applier, self._budget
        budget.begin()
        if applier.has_more:
            applier.apply(())
            if budget.is_spent:
                return
        while self.inbox and not applier.has_more:
            message = self.inbox.popleft()
            if self._awaited is not None and type(message) is not Applied:
                self._within_batch.append(message)
                continue
            self._handle_message(message)
            if budget.is_spent:
                break

    def _handle_message(self, message: ToReader) -> None:
        match message:
            case Apply(batch, has_answers):
                self._begun = batch.last
                if has_answers:
                    self._awaited = batch
                else:
                    self._applier.apply([batch])
            case Applied():
                awaited, self._awaited = self._awaited, None
                assert awaited is not None, "`Apply` has announced it"
                self._handle_within_batch()
                self._applier.apply([awaited])
            case Numbered():
                self._numbered.append(message)
            case Answer():
                self.requests.on_answer(message)
            case IndexKnown(request, index):
                self._read_waiters.confirm(request, index)
            case AddWatch():
                self._add_watch(message)
            case Fire(path=path):
                message.fire(self.watches, self._acl_of(path), self._acl_of(parent_of(path)))
            case Disconnect(connection):
                if connection in self.connections.table:
                    self.connections.close(self.connections.table[connection])
            case LeaderIs(leader):
                self._has_leader = leader is not None
                self.requests.read_only.leader_is(leader)
                self.connections.leader_is(self._has_leader)
            case ChainState(lease_until, stable, is_disk_stalled):
                self.chain_reads.lease_until, self.chain_reads.is_disk_stalled = lease_until, is_disk_stalled
                self.chain_reads.set_stable(stable)
            case Congested(is_on):
                self._is_member_congested = is_on
            case Probe():
                self._send(ProbeReply(has_backlog=bool(self.inbox)))
            case _:
                assert_never(message)

    def _handle_within_batch(self) -> None:
        """Handle the messages up to the first answer that the member gave at a later index."""
        messages = self._within_batch
        while messages and not (type(messages[0]) is Answer and messages[0].index > self.machine.applied_index):
            self._handle_message(messages.popleft())

    def _acl_of(self, path: str) -> Acl:
        """Return the ACL of a CRDT znode. An unmerged znode has the ACL of its parent."""
        znodes = self.machine.znodes
        while path not in znodes:
            path = parent_of(path)
        return znodes[path].acl

    def _add_watch(self, watch: AddWatch) -> None:
        connection = self.connections.table.get(ConnectionId(watch.connection))
        if connection is not None:
            try:
                self.watches.add(watch.table, connection.id, watch.path)
            except TooManyWatches as refused:  # the member has already answered with success
                self.connections.close_at_limit(connection, f"limits.max_watch_bytes = {refused.limit}")

    def _on_outcome(self, zxid: int, outcome: Outcome) -> None:
        """Count a command of the member, and reply if it is ours."""
        self._applied_commands = number = self._applied_commands + 1
        numbered = self._numbered
        if numbered and number >= numbered[0].first:
            if number == numbered[0].last:
                numbered.popleft()
            self.requests.replies.on_outcome(zxid, outcome)
        if self._within_batch:
            self._handle_within_batch()

    def _on_pause(self) -> None:
        if len(self.machine.ended) > MAX_ENDED:  # only above the limit: it could drop the reply to a closeSession
            self._close_departed()

    def _close_departed(self) -> None:
        self.connections.close_departed()
        self.machine.ended.clear()

    def _on_applied(self, batch: EntryBatch) -> bool:
        assert not self._within_batch, "within a batch, the index changes only at commands of the member"
        self._close_departed()
        self.machine.tree.alerts.clear()  # the member logs them
        self.command_queue.trim()
        self.requests.replies.sample_latency()
        return False


def _detach(machine: Machine, watches: Watches) -> None:
    """Replace all references from a copied machine to the member's other parts."""
    machine.use_watches(watches)
    machine.merging.on_merged = lambda delta: ()
    if machine.tree.policies is not None:
        machine.tree.policies.plans.clear()


def _encode_block(member: int, incarnation: int, first: int, commands: list[bytes]) -> bytes:
    return Commands(commands).encode()


def _no_status(viewer: Viewer) -> NoReturn:
    raise AssertionError("the status request is delegated")
