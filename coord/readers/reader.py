"""One reader without I/O: a copy of the main process's state, and a frontend for the reader's clients."""

from collections import deque
from collections.abc import Callable, Sequence
from math import inf
from typing import NamedTuple, Protocol, assert_never

from coord.config import ReplicaConfig
from coord.frontend.budget import Budget
from coord.frontend.command_queue import CommandQueue
from coord.frontend.frontend import Frontend, Host
from coord.frontend.inputs import ClientInput, Closed, Drained, Replies
from coord.frontend.read_index import ReadIndexWaiters
from coord.raft.types import EntryBatch
from coord.readers.messages import (
    AddWatch,
    Applied,
    Apply,
    AskIndex,
    BackendState,
    Commands,
    Congested,
    Disconnect,
    Fire,
    IndexKnown,
    LeaderIs,
    Numbered,
    Probe,
    ProbeReply,
    ProxyOutput,
    ToMain,
    ToReader,
)
from coord.readers.remote import RemoteBackend
from coord.replica.applier import Applier
from coord.replica.inputs import Input
from coord.tree.machine import Origin, Outcome
from coord_protocol.paths import parent_of


class Start(NamedTuple):
    """The data that a new reader gets from the main process, apart from the state."""

    config: ReplicaConfig
    origin: Origin
    applied_commands: int
    """Number of the main process's last applied command."""


class SharedState(Protocol):
    """A small state of a backend that the log does not contain. The main process sends each change to its readers."""

    def export_state(self) -> bytes:
        """Return the state. The main process calls this in each turn."""

    def import_state(self, state: bytes) -> None:
        """Replace the state in a reader with a result of `export_state`."""


class Uplink:
    """Collects a reader's messages for the main process, including the commands and quorum rounds that need Raft."""

    def __init__(self, start: Start) -> None:
        self.outbox: list[bytes] = []
        """Frames for the main process. The reader's main loop sends and removes them after each turn."""
        self.command_queue = CommandQueue(*start.origin, start.config.max_outstanding_bytes, _encode_block)
        self.waiters = ReadIndexWaiters(retry_after=inf)  # the main process repeats its own quorum rounds

    def send(self, message: ToMain) -> None:
        self.outbox.append(message.encode())

    def read_index(self, request: int, now: float) -> None:
        """Ask for a quorum round (`coord.frontend.read_index.IndexSource`)."""
        self.send(AskIndex(request))

    def end_turn(self, now: float) -> None:
        """Add the turn's quorum round and its commands to `outbox`."""
        self.waiters.ask(self, now)
        self.outbox += self.command_queue.seal(now)


def _encode_block(member: int, incarnation: int, first: int, commands: list[bytes]) -> bytes:
    return Commands(commands).encode()


class Reader:
    """The turns of one reader. `coord.assembly.build_reader` creates it."""

    def __init__(
        self,
        start: Start,
        host: Host,
        frontend: Frontend,
        uplink: Uplink,
        remote: RemoteBackend,
        shared: SharedState,
        published: Callable[[], int],
        batch_budget: Budget,
    ) -> None:
        """`published` returns the index that the main process has written to the shared memory. `batch_budget` limits
        the time for one entry batch, as `host.budget` limits the time for the whole stream."""
        self.host = host
        self.machine = host.machine
        self.frontend = frontend
        self.uplink = uplink
        self._remote = remote
        self._shared = shared
        self._published = published
        self._applier = Applier(
            self.machine, batch_budget, start.origin, self._on_outcome, self._close_departed, self._on_applied
        )
        self.inbox: deque[ToReader] = deque()
        """The main process's stream. A turn must follow each addition."""
        self._is_main_congested = False
        self._applied_commands = start.applied_commands
        self._numbered: deque[Numbered] = deque()
        """The numbers that this reader's unapplied commands have in the main process's command queue."""
        self._begun_index = self.machine.applied_index
        """Last index of the newest batch that is applied, at least in part, or that is `_awaited`."""
        self._awaited: EntryBatch | None = None
        """Batch that waits for its `Applied`. Requests wait too, as they do in the middle of a batch."""
        self._within_batch: deque[ToReader] = deque()
        """Unhandled messages between `Apply` and `Applied`."""
        self._barrier = 0
        self._behind_barrier: list[ClientInput] = []
        """Inputs that wait until `_begun_index` has reached `_barrier`. In an unused reader, that lasts until the next
        probe or client (`ReaderLink.has_clients`)."""

    @property
    def is_congested(self) -> bool:
        """Whether no more requests may be read from clients."""
        return bool(self._behind_barrier) or self.uplink.command_queue.is_congested or self._is_main_congested

    def next_deadline(self) -> float:
        """Return the time of the next turn without any input. It may be in the past."""
        if self.inbox or self._applier.has_more or self.uplink.command_queue.can_seal or self.uplink.waiters.is_due:
            return self.host.clock.now
        return self.frontend.next_deadline(may_serve=self._awaited is None and not self.is_congested)

    def turn(self, inputs: Sequence[Input], now: float) -> Replies:
        """Handle the main process's stream, and then the inputs from clients. Return the replies."""
        frontend, applier, budget = self.frontend, self._applier, self.host.budget
        self.host.clock.now = now
        if not self._behind_barrier:  # waiting inputs keep their barrier: they might never reach a moving barrier
            self._barrier = self._published()
        self._behind_barrier += [item for item in inputs if isinstance(item, ClientInput)]
        if self.inbox or applier.has_more:
            self._follow_stream()
        if not applier.is_interrupted:
            self.uplink.waiters.release(self.machine.applied_index, budget)
        budget.begin()
        may_read = not applier.is_interrupted and self._awaited is None
        frontend.begin_turn(may_read=may_read)
        if self._begun_index >= self._barrier:
            self._handle_inputs()
        frontend.finish_requests(may_serve=may_read and not self.is_congested)
        self.uplink.end_turn(now)
        replies = frontend.take_replies()
        for closed in replies.closing:
            self._remote.on_closed(closed)
        return replies

    def _handle_inputs(self) -> None:
        inputs, self._behind_barrier = self._behind_barrier, []
        for item in inputs:
            self.frontend.handle(item)
            if type(item) is Drained:
                self._remote.on_drained(item.connection)
            elif type(item) is Closed:
                self._remote.on_closed(item.connection)

    # The main process's stream

    def _follow_stream(self) -> None:
        """Handle messages in order until the budget is spent. A message waits until the batch before it is applied."""
        applier, budget = self._applier, self.host.budget
        budget.begin()
        if applier.has_more:
            applier.apply()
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
                self._begun_index = batch.last
                if has_answers:
                    self._awaited = batch
                else:
                    self._apply(batch)
            case Applied():
                awaited, self._awaited = self._awaited, None
                assert awaited is not None, "an `Apply` with answers precedes each `Applied`"
                self._handle_within_batch()
                self._apply(awaited)
            case Numbered():
                self._numbered.append(message)
            case ProxyOutput(connection=connection):
                if self.frontend.has_connection(connection):
                    self._remote.on_answer(message)
            case IndexKnown(request, index):
                self.uplink.waiters.confirm(request, index)
            case AddWatch(table, connection, path):
                self.frontend.add_watch(connection, table, path)
            case Fire(change):
                acl_of = self.machine.tree.nearest_acl
                self.frontend.watches.fire(change, acl_of(change.path), acl_of(parent_of(change.path)))
                self.frontend.watches.deliver_waiting()
            case Disconnect(connection):
                self.frontend.disconnect(connection)
            case LeaderIs(leader):
                self.frontend.on_leader(is_known=leader is not None)
            case BackendState(state):
                self._shared.import_state(state)
            case Congested(is_on):
                self._is_main_congested = is_on
            case Probe():
                self.uplink.send(ProbeReply(has_backlog=bool(self.inbox)))
            case _:
                assert_never(message)

    def _apply(self, batch: EntryBatch) -> None:
        self._applier.add([batch], self.host.clock.now)
        self._applier.apply()

    def _handle_within_batch(self) -> None:
        """Handle the messages up to the first answer that the main process has given at a later index."""
        messages = self._within_batch
        while messages and not (type(messages[0]) is ProxyOutput and messages[0].index > self.machine.applied_index):
            self._handle_message(messages.popleft())

    def _on_outcome(self, zxid: int, outcome: Outcome) -> None:
        """Count an applied command of the main process, and reply if the command came from this reader."""
        self._applied_commands = number = self._applied_commands + 1
        numbered = self._numbered
        if numbered and number >= numbered[0].first:
            if number == numbered[0].last:
                numbered.popleft()
            self.frontend.on_outcome(zxid, outcome)
        if self._within_batch:
            self._handle_within_batch()

    def _close_departed(self) -> None:
        self.frontend.close_departed()
        self.machine.ended.clear()

    def _on_applied(self, batch: EntryBatch) -> None:
        assert not self._within_batch, "within a batch, the main process answers only after its own commands"
        self.frontend.on_applied()
        self.machine.ended.clear()
        self.machine.tree.alerts.clear()  # the main process logs the alerts
        self.uplink.command_queue.trim()
