"""The statistics that the main process keeps about its readers.

A reader sends its figures for each probe. The status request uses the newest figures, and never waits.

A four-letter word or HTTP request about clients waits for the next *round*, in which the main process asks all readers.
One round serves all requests that arrived before it, and a pause follows. So the readers' work does not depend on the
number of requests.
"""

from collections.abc import Callable, Hashable, Sized
from typing import Final, NamedTuple, NoReturn

import trio

from coord.admin.statistics import CACHE_FACTOR
from coord.readers.link import PROBE_INTERVAL, ReaderLink
from coord.replica.replica import Replica
from coord.server.readers.reporter import AskFigures, Counters, Figures, Lists, ResetConnections
from coord_protocol.status import ReaderState, ReaderStatus

_WITH_LISTS: Final = frozenset({"stat", "cons", "dump", "wchs", "wchc", "wchp"})
SURVEYED: Final = _WITH_LISTS | {"srvr", "mntr", "srst", "crst"}
"""Four-letter words whose answers wait for a round."""

ANSWER_TIMEOUT: Final = 0.5
"""Seconds that a round waits for a reader. Later rounds do not wait for that reader until it has answered."""

MIN_PAUSE: Final = 0.02
MAX_PAUSE: Final = 0.5
"""Limits for the seconds between two rounds. Within them, the pause is `CACHE_FACTOR` times the processor time that the
readers needed for the last round."""

MAX_ANSWERING: Final = 0.005  # seconds that the survey spends on answers before it lets the main loop run


class Running(NamedTuple):
    """Access to the process that currently runs as a reader: its link, a function that sends it a message, and its
    clients."""

    link: ReaderLink
    send: Callable[[bytes], None]
    clients: Sized


class ReaderRecord:
    """Statistics of the reader with one number. The counters continue when a new process replaces the reader."""

    def __init__(self, number: int, replica: Replica) -> None:
        self.number = number
        self._replica = replica
        self.running: Running | None = None
        self.pid: int | None = None
        self.restarts = 0
        self.figures = Figures(replica.now)
        self.lists = Lists()
        self.cost = 0.0
        """`Figures.cost` of the newest answer."""
        self._of_ended = Counters()
        """Sum of the counters of this reader's earlier processes."""
        self._answered: trio.Event | None = None
        """Event for the answer to the last `AskFigures`; None if no question is open."""

    @property
    def counters(self) -> Counters:
        return Counters.total([self._of_ended, self.figures.counters])

    def status(self) -> ReaderStatus:
        counters, state, lag_ticks, connections = self.counters, ReaderState.RESTARTING, 0, 0
        if self.running is not None:
            link, _, clients = self.running
            state = ReaderState.SERVING if link.takes_clients else ReaderState.LAGGING
            lag_ticks, connections = link.lag_ticks, len(clients)
        return ReaderStatus(
            number=self.number,
            pid=self.pid,
            state=state,
            lag_ms=round(lag_ticks * PROBE_INTERVAL * 1000),
            connections=connections,
            restarts=self.restarts,
            reported_s=round(self.figures.at - self._replica.core.started_at, 3),
            applied_index=self.figures.applied_index,
            watches=self.figures.watches.watches,
            requests=counters.received,
            cpu_s=counters.cpu_ms / 1000,
        )

    def on_figures(self, figures: Figures) -> None:
        self.figures = figures
        for seconds in figures.latencies:
            self._replica.core.write_latency.add(seconds)
        if figures.lists is not None:
            self.lists = figures.lists
        if figures.is_answer:
            self.cost = figures.cost
            self._end_question()

    def on_ended(self) -> None:
        """Keep the counters of the process that has ended, count its connections as dropped, and forget its other
        figures."""
        counters, clients = self.counters, 0 if self.running is None else len(self.running.clients)
        self._of_ended = counters._replace(dropped_connections=counters.dropped_connections + clients)
        self.figures, self.lists = Figures(self.figures.at), Lists()
        self.running = self.pid = None
        self._end_question()

    async def ask(self, with_lists: bool) -> None:
        """Ask the reader for new figures, and wait for them. If the reader does not answer in time, its old figures
        stay, and its lists are emptied."""
        if self.running is not None and self._answered is None:
            answered = self._answered = trio.Event()
            self.running.send(AskFigures(with_lists).encode())
            with trio.move_on_after(ANSWER_TIMEOUT):
                await answered.wait()
        if self._answered is not None:
            self.lists = Lists()

    def _end_question(self) -> None:
        if self._answered is not None:
            self._answered.set()
            self._answered = None


class Survey:
    """Asks all readers for their figures in rounds, and answers the requests that wait for them."""

    def __init__(self) -> None:
        self.records: list[ReaderRecord] = []
        self._waiting: dict[Hashable, tuple[str, Callable[[], None]]] = {}
        self._has_waiting = trio.Event()
        self._is_reset = False
        """Whether the readers were told to reset their connections since the last round."""

    def add(self, key: Hashable, word: str, answer: Callable[[], None]) -> None:
        """Call `answer` after the next round that begins, which collects the data for `word`. `key` identifies the
        request for `discard`."""
        self._waiting[key] = word, answer
        self._has_waiting.set()

    def discard(self, key: Hashable) -> None:
        """Forget a waiting request, if there is one with this key."""
        self._waiting.pop(key, None)

    def reset_connections(self) -> None:
        """Pass `crst` to the readers, once for all requests of a round."""
        if not self._is_reset:
            self._is_reset = True
            for record in self.records:
                if record.running is not None:
                    record.running.send(ResetConnections().encode())

    async def run(self) -> NoReturn:
        """Run a round whenever requests wait, until cancelled."""
        while True:
            await self._has_waiting.wait()
            self._has_waiting = trio.Event()
            keys = list(self._waiting)
            with_lists = any(word in _WITH_LISTS for word, _ in self._waiting.values())
            async with trio.open_nursery() as nursery:
                for record in self.records:
                    nursery.start_soon(record.ask, with_lists)
            self._is_reset = False
            cost = sum(record.cost for record in self.records)
            await self._answer(keys)
            await trio.sleep(min(max(CACHE_FACTOR * cost, MIN_PAUSE), MAX_PAUSE))

    async def _answer(self, keys: list[Hashable]) -> None:
        begin = trio.current_time()
        for key in keys:
            if key in self._waiting:
                _, answer = self._waiting.pop(key)
                answer()
            if trio.current_time() - begin > MAX_ANSWERING:
                await trio.sleep(MAX_ANSWERING)
                begin = trio.current_time()
