"""Bugs of reader processes (`coord.readers`)."""

from typing import Any

import pytest

from coord.assembly import build_reader
from coord.frontend.frontend import Frontend
from coord.raft.types import Index
from coord.readers.feed import Feed, _Delegations
from coord.readers.link import ReaderLink
from coord.readers.messages import Fire, IndexKnown
from coord.readers.reader import Reader, Start
from coord.readers.remote import RemoteBackend
from coord.tree.machine import Machine
from tests.sim import scenarios
from tests.sim.bugs.registry import Stop, bug


@bug(scenarios.READERS, "a client sees all that another client of its server has seen")
def reader_has_no_barrier(patch: pytest.MonkeyPatch) -> None:
    """A reader answers without the entries that its main process has already shown to other clients."""
    begin = Reader.__init__

    def without_barrier(self: Reader, *arguments: Any) -> None:
        begin(self, *arguments)
        self._published = lambda: 0

    patch.setattr(Reader, "__init__", without_barrier)


@bug(scenarios.READERS_OF_A_COUNTER, "event before the reply that reveals it")
def changes_outside_the_log_fire_no_watch_of_a_reader(patch: pytest.MonkeyPatch) -> None:
    """A reader ignores the events of CRDT znodes."""
    handle = Reader._handle_message
    patch.setattr(
        Reader, "_handle_message", lambda self, message: None if type(message) is Fire else handle(self, message)
    )


@bug(scenarios.READERS_OF_A_COUNTER, "event before the reply that reveals it")
def watch_of_a_delegated_read_is_lost(patch: pytest.MonkeyPatch) -> None:
    """A reader does not add the watches that its main process reports."""
    patch.setattr(Frontend, "add_watch", lambda self, connection, table, path: None)


@bug(scenarios.AUDITED_READERS, "a persistent watch fires once per change", "zxid of a session never falls")
def delegated_reply_follows_its_batch(patch: pytest.MonkeyPatch) -> None:
    """A reader passes on a reply from the middle of an entry batch after the whole batch."""
    patch.setattr(_Delegations, "is_any_busy", lambda self: False)


@bug(scenarios.READER_CRASHES, "every command is applied")
def restarted_reader_counts_commands_from_zero(patch: pytest.MonkeyPatch) -> None:
    """A new reader takes the outcomes of other commands for its own."""
    attach = Feed.attach
    patch.setattr(Feed, "attach", lambda self, link: attach(self, link)._replace(applied_commands=0))


@bug(scenarios.READERS_OF_FOLLOWERS, "a sync shows everything known before it")
def reader_answers_sync_alone(patch: pytest.MonkeyPatch) -> None:
    """A reader takes its own index as the read index."""
    begin = Reader.__init__

    def with_own_index(self: Reader, *arguments: Any) -> None:
        def read_index(request: int, now: float) -> None:
            self.inbox.append(IndexKnown(request, Index(self.machine.applied_index)))

        begin(self, *arguments)
        patch.setattr(self.uplink, "read_index", read_index)

    patch.setattr(Reader, "__init__", with_own_index)


@bug(scenarios.LAGGING_WITH_READERS, Stop("AssertionError", "entry batches are applied once"), is_slow=True)
def readers_stay_through_an_installation(patch: pytest.MonkeyPatch) -> None:
    """A main process installs a snapshot, and keeps readers with the old state."""
    on_installed = Feed.on_installed

    def keep_readers(self: Feed) -> None:
        with pytest.MonkeyPatch.context() as inner:
            inner.setattr(ReaderLink, "close", lambda self, reason: None)
            on_installed(self)

    patch.setattr(Feed, "on_installed", keep_readers)


@bug(scenarios.READERS, "a connection ends when its session ends or moves")
def reader_ignores_the_end_of_a_session(patch: pytest.MonkeyPatch) -> None:
    """A reader keeps the connection of a session that has ended or moved."""
    begin = Reader.__init__

    def without_closing(self: Reader, *arguments: Any) -> None:
        begin(self, *arguments)
        patch.setattr(self.frontend.connections, "close_departed", lambda: None)

    patch.setattr(Reader, "__init__", without_closing)


@bug(scenarios.READERS, "event before the reply that reveals it", "a persistent watch fires once per change")
def reader_keeps_references_to_its_main_process(patch: pytest.MonkeyPatch) -> None:
    """The copied state of a reader fires the watches of the main process."""

    def build_attached(start: Start, machine: Machine, *arguments: Any) -> Reader:
        watches, listener = machine.watches, machine.merging.listener
        reader = build_reader(start, machine, *arguments)
        machine.use_watches(watches)
        machine.merging.set_listener(listener)
        return reader

    patch.setattr("tests.sim.readers.build_reader", build_attached)


@bug(scenarios.READER_HANGS, "a reader that hangs is replaced")
def reader_that_hangs_is_not_replaced(patch: pytest.MonkeyPatch) -> None:
    """A main process sends probes, and does not limit the time for the answers."""

    def tick(self: ReaderLink) -> None:
        self._tick += 1
        self._probe()

    patch.setattr(ReaderLink, "tick", tick)


@bug(scenarios.READERS, "readers leave nothing behind")
def proxies_outlive_their_connections(patch: pytest.MonkeyPatch) -> None:
    """A reader does not tell its main process that a connection is closed."""
    patch.setattr(RemoteBackend, "on_closed", lambda self, connection: self._proxies.pop(connection, None))
