"""Bugs of reader processes (`coord.readers`)."""

from typing import Any

import pytest

from coord.raft.types import Index
from coord.readers import reader
from coord.readers.link import ReaderLink
from coord.readers.member import ReplicaWithReaders
from coord.readers.messages import Apply, Fire, IndexKnown
from coord.readers.reader import Reader
from coord.readers.requests import ReaderRequests
from coord.replica.replica import Replica
from tests.sim import scenarios
from tests.sim.bugs.registry import Stop, bug


@bug(scenarios.READERS, "a client sees all that another client of its server has seen")
def reader_has_no_barrier(patch: pytest.MonkeyPatch) -> None:
    """A reader answers without the entries that its member has already shown to other clients."""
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
    """A reader does not add the watches that its member reports."""
    patch.setattr(Reader, "_add_watch", lambda self, watch: None)


@bug(scenarios.AUDITED_READERS, "a persistent watch fires once per change", "zxid of a session never falls")
def delegated_reply_follows_its_batch(patch: pytest.MonkeyPatch) -> None:
    """A reader passes on a reply from the middle of an entry batch after the whole batch."""
    broadcast = ReplicaWithReaders._broadcast
    patch.setattr(ReplicaWithReaders, "_on_applied", Replica._on_applied)
    patch.setattr(
        ReplicaWithReaders,
        "_broadcast",
        lambda self, message: broadcast(self, Apply(message.batch, False) if type(message) is Apply else message),
    )


@bug(scenarios.READER_CRASHES, "every command is applied")
def restarted_reader_counts_commands_from_zero(patch: pytest.MonkeyPatch) -> None:
    """A new reader takes the outcomes of other commands for its own."""
    attach = ReplicaWithReaders.attach
    patch.setattr(ReplicaWithReaders, "attach", lambda self, link: attach(self, link)._replace(applied_commands=0))


@bug(scenarios.READERS_OF_FOLLOWERS, "a sync shows everything known before it")
def reader_answers_sync_alone(patch: pytest.MonkeyPatch) -> None:
    """A reader takes its own index as the read index."""

    def read_index(self: Reader, request: int, now: float) -> None:
        self.inbox.append(IndexKnown(request, Index(self.machine.applied_index)))

    patch.setattr(Reader, "read_index", read_index)


@bug(scenarios.LAGGING_WITH_READERS, Stop("AssertionError", "entry batches are applied once"), is_slow=True)
def readers_stay_through_an_installation(patch: pytest.MonkeyPatch) -> None:
    """A member installs a snapshot, and keeps readers with the old state."""
    patch.setattr(ReplicaWithReaders, "_adopt", Replica._adopt)


@bug(scenarios.READERS, "a connection ends when its session ends or moves")
def reader_ignores_the_end_of_a_session(patch: pytest.MonkeyPatch) -> None:
    """A reader keeps the connection of a session that has ended or moved."""
    patch.setattr(Reader, "_close_departed", lambda self: None)


@bug(scenarios.READERS, "event before the reply that reveals it", "a persistent watch fires once per change")
def reader_keeps_references_to_its_member(patch: pytest.MonkeyPatch) -> None:
    """The copied state of a reader fires the watches of the member."""
    patch.setattr(reader, "_detach", lambda machine, watches: None)


@bug(scenarios.READER_HANGS, "a reader that hangs is replaced")
def reader_that_hangs_is_not_replaced(patch: pytest.MonkeyPatch) -> None:
    """A member sends probes, and does not limit the time for the answers."""

    def tick(self: ReaderLink) -> None:
        self._tick += 1
        self._probe()

    patch.setattr(ReaderLink, "tick", tick)


@bug(scenarios.READERS, "readers leave nothing behind")
def proxies_outlive_their_connections(patch: pytest.MonkeyPatch) -> None:
    """A reader does not tell its member that a connection is closed."""
    patch.setattr(ReaderRequests, "on_closed", lambda self, connection: self._delegations.pop(connection, None))
