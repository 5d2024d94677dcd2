"""A replica that also supplies readers."""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Any, Final

from coord.frontend.command_queue import MAX_SEALED_BYTES
from coord.frontend.connection import SMALL_BYTES, Connection, Phase, Slot, ignore_outcome
from coord.frontend.events import LimitReached
from coord.frontend.gates import Gates
from coord.frontend.inputs import ConnectionId, Replies
from coord.raft.types import EntryBatch, LogId
from coord.readers.link import MAX_LAG_BYTES, MESSAGE_BYTES, PROBE_INTERVAL, ReaderLink
from coord.readers.messages import (
    AddWatch,
    Answer,
    Applied,
    Apply,
    AskIndex,
    ChainState,
    CloseProxy,
    Commands,
    Delegate,
    Describe,
    Disconnect,
    Fire,
    IndexKnown,
    LeaderIs,
    Numbered,
    ToMember,
    ToReader,
)
from coord.readers.reader import Start
from coord.replica.inputs import ReplicaReady
from coord.replica.replica import Replica
from coord.tree.acl import Acl
from coord.tree.machine import Machine, Origin
from coord.tree.state import ReplicatedState
from coord.tree.watches import Watches

INSTALLED: Final = "its member installed a snapshot"
"""Reason for the end of a reader that has not failed."""

MAX_ANSWERS_BYTES: Final = MAX_LAG_BYTES // 2
"""Lag of a reader from which a client with a large delegated answer is disconnected. Only requests that were already
pending are answered above `WINDOW_BYTES`. Without this limit, they could have the reader replaced."""

MAX_WAIT: Final = 0.5
"""Seconds that a committed batch may wait for overloaded readers. Writes at other members do not slow down, so a longer
wait would only make the whole server lag."""


class ReplicaWithReaders(Replica):
    # Python 3.11 is slower above 30 attributes per instance, and `Replica` has almost 30. Slots do not count.
    __slots__ = (
        "_asking",
        "_begun",
        "_begun_at_tick",
        "_chain_state",
        "_halted",
        "_has_answers",
        "_is_taking",
        "_is_waiting",
        "_probe_at",
        "_proxies",
        "_waits_until",
        "links",
        "publish",
    )

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self.links: list[ReaderLink] = []
        self.publish: Callable[[int], None] = lambda index: None
        """Writes an index to the memory that the readers share (`Reader.published`)."""
        self._proxies: dict[int, _Proxy] = {}
        self._asking: set[Connection] = set()
        """Proxies that may have a request without a reply."""
        self._halted: list[ReaderLink] = []
        """Links that had many answers at the end of the last turn."""
        self._has_answers = False
        """`Apply.has_answers` of the newest batch."""
        super().__init__(*arguments, **options)
        self._applier.try_begin = self._try_begin
        self._begun = self.machine.applied_index
        """Last index of the newest batch in the streams."""
        self._begun_at_tick = self._begun
        self._probe_at = self.now
        self._chain_state = ChainState(-inf, 0, is_disk_stalled=False)
        """The newest `ChainState` that was sent to the readers."""
        self._is_taking = True
        """Whether this turn takes requests."""
        self._is_waiting = False
        """Whether committed batches wait for an overloaded reader."""
        self._waits_until: deque[float] = deque()
        """End of `MAX_WAIT` for each committed batch that is not begun."""

    def _new_watches(self) -> tuple[Watches, Watches]:
        watches = _MemberWatches(self._proxies, self.config.max_watch_bytes)
        return watches, _CrdtWatches(watches, self._broadcast)

    @property
    def can_attach(self) -> bool:
        """Whether the state is that of one index, so that it can be copied."""
        return not self._applier.is_interrupted

    def attach(self, link: ReaderLink) -> Start:
        """Add a reader between two turns. It must get a copy of `machine` as it is now."""
        assert self.can_attach, "a reader begins between two entry batches"
        self.links.append(link)
        link.add(LeaderIs(self._led_by[1]).encode())
        link.add(self._chain_state.encode())
        queue = self.command_queue
        return Start(self.config, Origin(self.member, queue.incarnation), queue.applied)

    def count_proxies(self) -> int:
        """Return the number of proxies in `connections.table`."""
        return len(self._proxies.keys() & self.connections.table.keys())

    # -- the turn

    def next_deadline(self) -> float:
        if not self.is_congested:
            for link in self.links:
                if link.inbox:
                    return self.now
        deadline = min(super().next_deadline(), self._probe_at)
        if self._is_waiting:
            return min(deadline, self._waits_until[0] if self._must_wait() else self.now)
        return deadline

    def advance_time(self, now: float, wall_ms: int) -> None:
        self._is_taking = not self.is_congested  # as for our own clients, so that neither kind starves the other
        super().advance_time(now, wall_ms)

    def take_ready(self) -> ReplicaReady:
        for link in self._halted:
            if not link.has_many_answers:
                self._resume_proxies(link)
        if self._is_taking:
            for link in self.links:
                taken = 0
                while link.inbox and taken * len(self.links) < MAX_SEALED_BYTES:
                    taken += MESSAGE_BYTES + self._handle_message(link, link.inbox.popleft())
        return super().take_ready()

    def apply(self, turn: ReplicaReady) -> Replies:
        self._waits_until += [self.now + MAX_WAIT] * len(turn.committed)
        if self._is_waiting:
            self._is_waiting = False
            self._applier.queue(())
        replies = super().apply(turn)
        for closed in replies.closing:
            if closed in self._proxies:  # keep it until `CloseProxy`: a late `Describe` must not create it again
                self._proxies[closed].link.add(Disconnect(closed).encode())
        self.publish(self._begun)
        self._send_chain_state()
        if self.now >= self._probe_at:
            self._tick()
        for link in self.links:
            link.end_turn()
        self._halted = [link for link in self.links if link.has_many_answers]
        return replies

    def _tick(self) -> None:
        self._probe_at = self.now + PROBE_INTERVAL
        is_in_long_batch = self._applier.is_interrupted and self._begun == self._begun_at_tick
        self._begun_at_tick = self._begun
        for link in self.links:
            if is_in_long_batch:
                link.extend_deadline()
            else:
                link.tick()
        if any(link.is_closed for link in self.links):
            self.links = [link for link in self.links if not link.is_closed]
            for proxy in [proxy for proxy in self._proxies.values() if proxy.link.is_closed]:
                self._close_proxy(proxy.connection.id)

    # -- to the readers

    def _broadcast(self, message: ToReader) -> None:
        frame = message.encode()
        for link in self.links:
            link.add(frame)

    def _send_chain_state(self) -> None:
        reads, sent = self.chain.reads, self._chain_state
        # Gates wait for indexes up to `chain_index`. A reader that knows that index to be stable needs no higher one.
        opens_gates = sent.stable < min(reads.stable, self.machine.chain_index)
        if opens_gates or reads.lease_until != sent.lease_until or reads.is_disk_stalled != sent.is_disk_stalled:
            self._chain_state = ChainState(reads.lease_until, reads.stable, reads.is_disk_stalled)
            self._broadcast(self._chain_state)

    def _must_wait(self) -> bool:
        """Return whether the next batch must wait for a reader. One process would spend this time on the same work."""
        is_taking_over = self.raft.is_leader and self._proposer is None  # all writes of the cluster wait for that
        return not is_taking_over and self.now < self._waits_until[0] and any(link.is_overloaded for link in self.links)

    def _try_begin(self, batch: EntryBatch) -> bool:
        if self._must_wait():
            self._is_waiting = True
            return False
        self._waits_until.popleft()
        self._begun = batch.last
        if self._asking:
            self._asking = {proxy for proxy in self._asking if proxy.pending or proxy.unread or proxy.steps}
        self._has_answers = bool(self._asking)
        self._broadcast(Apply(batch, self._has_answers))
        return True

    def _on_applied(self, batch: EntryBatch) -> bool:
        if self._has_answers:
            self._broadcast(Applied())
        return super()._on_applied(batch)

    def _follow_leader(self) -> None:
        super()._follow_leader()
        self._broadcast(LeaderIs(self.raft.leader))

    def _adopt(self, state: ReplicatedState, log_id: LogId) -> None:
        for link in self.links:
            link.close(INSTALLED)
        super()._adopt(state, log_id)
        self._begun = log_id.index
        self._waits_until.clear()

    # -- from the readers

    def _handle_message(self, link: ReaderLink, message: ToMember) -> int:
        """Return the number of bytes of the message's commands or request."""
        match message:
            case Commands(commands):
                first = self.command_queue.add_all(commands, Slot(None, 0, self.now, finish=ignore_outcome))
                link.add(Numbered(first, first + len(commands) - 1).encode())
                return sum(map(len, commands))
            case Delegate(connection, data) if connection in self.connections.table:
                proxy = self.connections.table[connection]
                self._asking.add(proxy)
                self.requests.intake.receive(proxy, data)
                return len(data)
            case AskIndex(request):
                self.read_waiters.add(lambda index: link.add(IndexKnown(request, index).encode()))
            case Describe():
                self._describe(link, message)
            case CloseProxy(connection):
                self._close_proxy(connection)
        return 0

    def _describe(self, link: ReaderLink, client: Describe) -> None:
        if client.connection not in self._proxies:
            # The reader decides whether a reply may be sent (`Connection.is_covered`).
            new = _ProxyConnection(client.connection, client.address, self.now, patience=inf)
            new.link = link
            new.phase = Phase.OPEN if client.is_open else Phase.READ_ONLY
            new.session, new.epoch, new.has_extensions = client.session, client.epoch, client.has_extensions
            new.out = self._proxies[new.id] = _Proxy(new, link, self.machine, self.connections.gates, self._on_event)
            self.connections.table[new.id] = new
        connection = self._proxies[client.connection].connection
        connection.identities, connection.is_operator = client.identities, client.is_operator

    def _resume_proxies(self, link: ReaderLink) -> None:
        """Serve the requests that waited for room in the link, first those of the proxies with the oldest answers."""
        waiting = [proxy for proxy in self._proxies.values() if proxy.link is link and proxy.connection.unread]
        for proxy in sorted(waiting, key=lambda proxy: proxy.answered_at):
            self.connections.resume(proxy.connection)

    def _close_proxy(self, connection: ConnectionId) -> None:
        if connection in self._proxies:
            self._asking.discard(self._proxies.pop(connection).connection)
        self.connections.forget(connection)


class _ProxyConnection(Connection):
    """The connection of a proxy. Its counters stay 0, because the reader counts its requests and replies."""

    __slots__ = ("_is_halted", "link")
    link: ReaderLink
    received = sent = property(lambda _: 0, lambda *_: None)

    @property
    def is_halted(self) -> bool:
        """Also true while the reader has many answers to handle: each request may cause a megabyte more."""
        return self._is_halted or self.link.has_many_answers

    @is_halted.setter
    def is_halted(self, value: bool) -> None:
        self._is_halted = value


@dataclass(slots=True, eq=False)
class _Proxy(list[bytes]):
    """The `out` of a proxy connection. It stays empty: each reply enters the stream at once, in order with the batches
    and events."""

    connection: Connection
    link: ReaderLink
    machine: Machine
    gates: Gates
    on_event: Callable[[LimitReached], None]
    is_cut_off: bool = False
    answered_at: int = 0
    """`ReaderLink.answer_bytes` after its newest answer."""

    def append(self, data: bytes) -> None:
        connection, link = self.connection, self.link
        if self.is_cut_off:
            return
        if len(data) > SMALL_BYTES and link.lag_bytes + len(data) > MAX_ANSWERS_BYTES:
            self.is_cut_off = True
            self.on_event(LimitReached(connection.address, "disconnected", f"MAX_ANSWERS_BYTES = {MAX_ANSWERS_BYTES}"))
            link.add(Disconnect(connection.id).encode())
        else:
            index, gate = self.machine.applied_index, self.gates.index_for(connection)
            link.add_answer(Answer(connection.id, data, connection.is_full, index, gate).encode())
            self.answered_at = link.answer_bytes


class _MemberWatches(Watches):
    """Watches of the member's own clients. Those of a proxy go to its reader."""

    def __init__(self, proxies: dict[int, _Proxy], max_bytes: int) -> None:
        super().__init__(max_bytes=max_bytes)
        self._proxies = proxies

    def add(self, table: int, connection: int, path: str) -> None:
        if connection in self._proxies:
            self._proxies[connection].link.add(AddWatch(table, connection, path).encode())
        else:
            super().add(table, connection, path)


class _CrdtWatches(Watches):
    """Fires the changes of CRDT subtrees, in the member and in all readers."""

    def __init__(self, own: Watches, broadcast: Callable[[Fire], None]) -> None:
        super().__init__()
        self._own = own
        self._broadcast = broadcast
        self.add_recursive(0, "/")  # stands for the readers' watches: callers fire nothing if there is no watch

    def fire_created(self, path: str, parent_path: str, zxid: int, acl: Acl, parent_acl: Acl) -> None:
        self._fire(Fire("created", path, zxid), acl, parent_acl)

    def fire_deleted(self, path: str, parent_path: str, zxid: int, acl: Acl, parent_acl: Acl) -> None:
        self._fire(Fire("deleted", path, zxid), acl, parent_acl)

    def fire_data_changed(self, path: str, zxid: int, acl: Acl) -> None:
        self._fire(Fire("data", path, zxid), acl, ())

    def _fire(self, message: Fire, acl: Acl, parent_acl: Acl) -> None:
        self._broadcast(message)
        message.fire(self._own, acl, parent_acl)
