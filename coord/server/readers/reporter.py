"""Statistics of a reader, which the reader sends to the main process (`coord.server.readers.survey`)."""

import random
import secrets
import time
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final, NamedTuple

from coord.admin.statistics import MAX_LISTED, MAX_LISTED_CHARACTERS, ConnectionStatistics
from coord.assembly import build_reader
from coord.frontend.inputs import NewKerberosExchange
from coord.platform.clock import monotonic
from coord.readers.messages import Message, Probe, ToReader
from coord.readers.reader import Start
from coord.replica.core import Surroundings
from coord.server.logs.event_lines import log_event
from coord.server.monitor import connections_of, watched_paths_of
from coord.server.network.clients import ClientSockets
from coord.tree.machine import Machine
from coord.tree.watches import WatchCount, Watches

MAX_COMPARED_PATHS: Final = 2000
"""Number of watched paths per process that `wchs` compares with the paths of the other processes. A further path is
counted once for each process that watches it."""


class AskFigures(Message, frozen=True):
    """Tells the reader to send `Figures` after this turn."""

    with_lists: bool


class ResetConnections(Message, frozen=True):
    """Tells the reader to reset the counters of all connections (`crst`)."""


class Counters(NamedTuple):
    """Counters of a reader, which never decrease. `coord.admin.statistics.Totals` and `RequestCounts` explain most of
    them."""

    received: int = 0
    sent: int = 0
    long_replies: int = 0
    dropped_connections: int = 0
    cpu_ms: int = 0

    @staticmethod
    def total(parts: Iterable["Counters"]) -> "Counters":
        return Counters(*map(sum, zip(*parts, strict=True)))


class Lists(NamedTuple):
    """The beginning of a reader's lists. A truncated list has one item too many, so that the main process marks it as
    truncated."""

    connections: tuple[ConnectionStatistics, ...] = ()
    watched_paths: tuple[tuple[int, str], ...] = ()
    path_hashes: tuple[int, ...] = ()


class Figures(Message, frozen=True):
    """A reader's statistics for the main process. The reader sends them for each probe, for `AskFigures`, and before a
    client's status request."""

    at: float
    """Time on the monotonic clock, which all processes share."""
    applied_index: int = 0
    counters: Counters = Counters()
    watches: WatchCount = WatchCount(0, 0, 0)
    latencies: tuple[float, ...] = ()
    """Samples of the write latency since the previous message, in seconds."""
    is_answer: bool = False
    """Whether this message answers `AskFigures`."""
    lists: Lists | None = None
    cost: float = 0.0
    """Seconds of processor time that the reader needed to collect these figures."""


ToReporter = ToReader | AskFigures | ResetConnections


class Reporter:
    """Collects a reader's statistics when the main process needs them."""

    def __init__(
        self, start: Start, machine: Machine, published: Callable[[], int], kerberos: NewKerberosExchange | None
    ) -> None:
        """Build the reader, with the functions through which it reports to this object. See `build_reader`."""
        self._latencies: list[float] = []
        self._asked: AskFigures | None = None
        self.is_due = False
        """Whether the result of `take_figures` must be sent after this turn, before its other messages."""
        surroundings = Surroundings(random.random, secrets.token_bytes, time.perf_counter, log_event, kerberos=kerberos)
        self.reader = build_reader(
            start,
            machine,
            monotonic(),
            surroundings,
            published,
            on_latency=self._latencies.append,
            on_status=self._make_due,
        )

    def receive(self, message: ToReporter) -> None:
        """Handle a message of the main process that concerns statistics. Pass any other message to the reader."""
        match message:
            case AskFigures():
                self._asked, self.is_due = message, True
            case ResetConnections():
                self.reader.frontend.connections.reset_counters()
            case _:
                self.is_due |= type(message) is Probe
                self.reader.inbox.append(message)

    def take_figures(self, sockets: ClientSockets) -> Figures:
        """Return the current statistics, with the latency samples since the last call."""
        reader, asked, begin = self.reader, self._asked, time.process_time()
        traffic = reader.frontend.connections.count_traffic()
        figures = Figures(
            at=reader.frontend.now,
            applied_index=reader.machine.applied_index,
            counters=Counters(
                *traffic, reader.frontend.count_long_replies(), sockets.dropped_connections, round(begin * 1000)
            ),
            watches=reader.frontend.watches.count(),
            latencies=tuple(self._latencies),
            is_answer=asked is not None,
            lists=self._lists(sockets) if asked is not None and asked.with_lists else None,
            cost=time.process_time() - begin,
        )
        self._asked, self.is_due = None, False
        self._latencies.clear()
        return figures

    def _make_due(self) -> None:
        self.is_due = True

    def _lists(self, sockets: ClientSockets) -> Lists:
        frontend = self.reader.frontend
        paths, characters = [], 0
        for session, path in islice(watched_paths_of(frontend), MAX_LISTED + 1):
            paths.append((session, path[: MAX_LISTED_CHARACTERS + 1 - characters]))  # a truncated path is never listed
            characters += len(path)
            if characters > MAX_LISTED_CHARACTERS:
                break
        clients = islice(connections_of(frontend, sockets, round(time.time() * 1000)), MAX_LISTED + 1)
        return Lists(tuple(clients), tuple(paths), path_hashes(frontend.watches))


def path_hashes(watches: Watches) -> tuple[int, ...]:
    """Return hashes of the first watched paths. A fork computes the same hashes as its parent."""
    return tuple(map(hash, islice(watches.paths(), MAX_COMPARED_PATHS)))
