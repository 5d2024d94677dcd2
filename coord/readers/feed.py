"""The main process's side of its readers: it sends them the log, and serves the requests that they pass on."""

from collections.abc import Callable
from typing import Final

from coord.frontend.command_queue import MAX_SEALED_BYTES
from coord.frontend.connection import SMALL_BYTES
from coord.frontend.events import LimitReached
from coord.frontend.frontend import Frontend
from coord.frontend.inputs import Closed, ConnectionId, Drained, Received
from coord.frontend.proxies import Sink
from coord.frontend.request import Caller
from coord.raft.types import EntryBatch, MemberId
from coord.readers.link import MAX_LAG_BYTES, MESSAGE_BYTES, PROBE_INTERVAL, ReaderLink, ReaderLinks
from coord.readers.messages import (
    AddWatch,
    Applied,
    Apply,
    AskIndex,
    BackendState,
    CloseProxy,
    Commands,
    Delegate,
    Describe,
    Disconnect,
    IndexKnown,
    LeaderIs,
    Numbered,
    ProxyDrained,
    ProxyOutput,
    ToMain,
)
from coord.readers.reader import SharedState, Start
from coord.replica.applier import ApplyListener
from coord.replica.core import Core
from coord.replica.replica import TurnListener
from coord.tree.machine import Origin
from coord.tree.watches import WatchTable

INSTALLED: Final = "its main process installed a snapshot"
"""Reason for the end of a reader that has not failed."""

MAX_PROXY_LAG_BYTES: Final = MAX_LAG_BYTES // 2
"""Lag of a reader, in bytes, above which a client with a large delegated reply is disconnected. Above `WINDOW_BYTES`,
only requests that were already pending are answered. Without this limit, their replies could exceed `MAX_LAG_BYTES`,
and the reader would be replaced."""

MAX_WAIT: Final = 0.5
"""Seconds that a committed batch may wait for overloaded readers. Writes at other members do not slow down, so a longer
wait would only make the whole server lag."""


class _ProxySink(Sink):
    """Adds the output of one proxy to its reader's stream, in order with the batches and events."""

    def __init__(self, caller: Caller, link: ReaderLink, core: Core, on_full: Callable[[ReaderLink], None]) -> None:
        """`on_full` is called after each reply while the link has too many replies."""
        self._caller = caller
        self.link = link
        self._core = core
        self._on_full = on_full
        self._is_cut_off = False
        self.answered_at = 0
        """`ReaderLink.answer_bytes` after this proxy's newest reply."""

    def send(self, data: bytes, gate: int, *, is_full: bool) -> None:
        link = self.link
        if self._is_cut_off:
            return
        if len(data) > SMALL_BYTES and link.lag_bytes + len(data) > MAX_PROXY_LAG_BYTES:
            self._is_cut_off = True
            limit = f"MAX_PROXY_LAG_BYTES = {MAX_PROXY_LAG_BYTES}"
            self._core.surroundings.on_event(LimitReached(self._caller.address, "disconnected", limit))
            self.close()
            return
        link.add_answer(
            ProxyOutput(self._caller.connection, data, is_full, self._core.machine.applied_index, gate).encode()
        )
        self.answered_at = link.answer_bytes
        if link.has_many_answers:
            self._on_full(link)

    def add_watch(self, table: WatchTable, path: str) -> None:
        self.link.add(AddWatch(table, self._caller.connection, path).encode())

    def close(self) -> None:
        self.link.add(Disconnect(self._caller.connection).encode())


class _Delegations:
    """The proxies of all readers' clients."""

    def __init__(self, core: Core, frontend: Frontend) -> None:
        self._core = core
        self._frontend = frontend
        self.sinks: dict[ConnectionId, _ProxySink] = {}
        """Sink of each proxy. A sink stays here until `CloseProxy`, even if the frontend has closed the proxy. So a
        late `Describe` does not open the proxy again."""
        self._busy: set[ConnectionId] = set()
        """Proxies that may have a request without a reply."""
        self._full_links: list[ReaderLink] = []
        """Links whose proxies are paused, because each further request may cause a megabyte of replies."""

    def describe(self, link: ReaderLink, caller: Caller) -> None:
        """Open the proxy of a client, or update the identities of its proxy."""
        if caller.connection in self.sinks:
            self._frontend.proxies.update(caller)
            return
        self.sinks[caller.connection] = sink = _ProxySink(caller, link, self._core, self._pause)
        self._frontend.proxies.open(caller, sink)
        if link in self._full_links:
            self._frontend.proxies.pause(caller.connection)

    def serve(self, request: Delegate) -> None:
        """Give a delegated request to its proxy."""
        if request.connection in self.sinks:
            self._busy.add(request.connection)
            self._frontend.handle(Received(request.connection, request.data))

    def close(self, proxy: ConnectionId) -> None:
        self.sinks.pop(proxy, None)
        self._busy.discard(proxy)
        self._frontend.handle(Closed(proxy))

    def close_all_of(self, link: ReaderLink) -> None:
        for proxy in self._proxies_of(link):
            self.close(proxy)
        if link in self._full_links:
            self._full_links.remove(link)

    def is_any_busy(self) -> bool:
        """Return whether a proxy has a request without a reply."""
        self._busy = set(filter(self._frontend.proxies.is_busy, self._busy))
        return bool(self._busy)

    def resume_where_room(self) -> None:
        """Resume the proxies of each link that has room again, first the proxies with the oldest replies."""
        for link in [link for link in self._full_links if not link.has_many_answers]:
            self._full_links.remove(link)
            for proxy in sorted(self._proxies_of(link), key=lambda proxy: self.sinks[proxy].answered_at):
                self._frontend.proxies.resume(proxy)

    def _pause(self, link: ReaderLink) -> None:
        if link not in self._full_links:
            self._full_links.append(link)
            for proxy in self._proxies_of(link):
                self._frontend.proxies.pause(proxy)

    def _proxies_of(self, link: ReaderLink) -> list[ConnectionId]:
        return [proxy for proxy, sink in self.sinks.items() if sink.link is link]


class Feed(ApplyListener, TurnListener):
    """Supplies the readers of a server. The docstring of `coord.readers` describes the protocol."""

    def __init__(
        self, core: Core, frontend: Frontend, links: ReaderLinks, shared: SharedState, publish: Callable[[int], None]
    ) -> None:
        """`publish` writes an index to the memory that the readers share: see "barrier" in `coord.readers`."""
        self._core = core
        self._frontend = frontend
        self.links = links
        self._shared = shared
        self._publish = publish
        self._delegations = _Delegations(core, frontend)
        self._leader = core.raft.leader
        self._sent_state = shared.export_state()
        self._begun_index = core.machine.applied_index
        """Last index of the newest batch in the streams."""
        self._is_within_batch = False
        self._has_answers = False
        """`Apply.has_answers` of the newest batch."""
        self._waits_until: float | None = None
        """End of `MAX_WAIT` for the next batch while that batch waits for an overloaded reader."""
        self._probe_at = core.clock.now
        self._probed_index = self._begun_index
        """Value of `_begun_index` at the last probe."""

    @property
    def can_attach(self) -> bool:
        """Whether no batch is partly applied, so that it is safe to fork."""
        return not self._is_within_batch

    def attach(self, link: ReaderLink) -> Start:
        """Add a reader between two turns. The reader must get a copy of the machine as it is now."""
        assert self.can_attach, "a reader begins between two entry batches"
        self.links.attached.append(link)
        link.add(LeaderIs(self._leader).encode())
        link.add(BackendState(self._sent_state).encode())
        queue = self._core.command_queue
        return Start(self._core.config, Origin(self._core.raft.member, queue.incarnation), queue.applied)

    # The turn

    def next_deadline(self) -> float:
        now = self._core.clock.now
        for link in self.links.attached:
            if link.inbox and not self._core.command_queue.is_congested:
                return now
        if self._waits_until is None:
            return self._probe_at
        return min(self._probe_at, self._waits_until if self._must_wait(self._waits_until) else now)

    def before_requests(self) -> None:
        self._delegations.resume_where_room()
        if self._core.command_queue.is_congested:
            return  # the main process's own clients wait too, so that neither kind of client starves the other kind
        links = self.links.attached
        for link in links:
            taken_bytes = 0
            while link.inbox and taken_bytes * len(links) < MAX_SEALED_BYTES:
                taken_bytes += MESSAGE_BYTES + self._handle_message(link, link.inbox.popleft())

    def on_leader(self, leader: MemberId | None) -> None:
        self._leader = leader
        self.links.broadcast(LeaderIs(leader))

    def on_installed(self) -> None:
        for link in self.links.attached:
            link.close(INSTALLED)
        self._begun_index = self._core.machine.applied_index
        self._is_within_batch, self._waits_until = False, None

    def end_turn(self) -> None:
        self._publish(self._begun_index)
        if (state := self._shared.export_state()) != self._sent_state:
            self._sent_state = state
            self.links.broadcast(BackendState(state))
        if self._core.clock.now >= self._probe_at:
            self._probe()
        for link in self.links.attached:
            link.end_turn()

    def _probe(self) -> None:
        """Probe each reader, and forget the readers that have ended."""
        self._probe_at = self._core.clock.now + PROBE_INTERVAL
        is_in_long_batch = self._is_within_batch and self._begun_index == self._probed_index
        self._probed_index = self._begun_index
        for link in self.links.attached:
            if is_in_long_batch:
                link.extend_deadline()
            else:
                link.tick()
        for link in self.links.remove_closed():
            self._delegations.close_all_of(link)

    # Entry batches

    def may_begin(self, committed_at: float) -> bool:
        until = committed_at + MAX_WAIT
        self._waits_until = until if self._must_wait(until) else None
        return self._waits_until is None

    def _must_wait(self, until: float) -> bool:
        """Return whether the next batch must wait for a reader.

        This is back-pressure: without readers, the main process would be slowed down by the same work.
        """
        if self._core.sender.is_taking_over or self._core.clock.now >= until:
            return False
        return any(link.is_overloaded for link in self.links.attached)

    def on_begin(self, batch: EntryBatch) -> None:
        self._begun_index, self._is_within_batch = batch.last, True
        self._has_answers = self._delegations.is_any_busy()
        self.links.broadcast(Apply(batch, self._has_answers))

    def on_applied(self, batch: EntryBatch) -> None:
        self._is_within_batch = False
        if self._has_answers:
            self.links.broadcast(Applied())

    # Messages of the readers

    def _handle_message(self, link: ReaderLink, message: ToMain) -> int:
        """Handle a message of a reader. Return the number of bytes of its commands or of its request."""
        match message:
            case Commands(commands):
                first = self._core.command_queue.add_all(commands)
                link.add(Numbered(first, first + len(commands) - 1).encode())
                return sum(map(len, commands))
            case Delegate(_, data):
                self._delegations.serve(message)
                return len(data)
            case AskIndex(request):
                self._core.read_index.add(lambda index: link.add(IndexKnown(request, index).encode()))
            case Describe(caller):
                self._delegations.describe(link, caller)
            case ProxyDrained(proxy):
                self._frontend.handle(Drained(proxy))
            case CloseProxy(proxy):
                self._delegations.close(proxy)
        return 0
