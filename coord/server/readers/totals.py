"""Adds the readers' numbers and lists to the statistics of the main process."""

from dataclasses import replace
from itertools import chain

import trio

from coord.admin.statistics import Statistics
from coord.replica.replica import Replica
from coord.server.readers.reporter import Counters, path_hashes
from coord.server.readers.survey import SURVEYED, Survey
from coord.tree.watches import WatchCount
from coord_protocol.status import ServerStatus


class ReaderTotals:
    """The readers' part of a server's statistics. Implements `coord.server.monitor.ReaderShare`."""

    def __init__(self, replica: Replica, survey: Survey) -> None:
        self._replica = replica
        self._survey = survey

    async def refresh(self, word: str) -> None:
        """Wait for the next round of the survey, if the answer to this four-letter word includes data of readers."""
        if word in SURVEYED:
            done = trio.Event()
            self._survey.add(done, word, done.set)
            try:
                await done.wait()
            finally:
                self._survey.discard(done)

    def add_to_status(self, own: ServerStatus) -> ServerStatus:
        """Return the status of the whole server, given the status of the main process.

        Latency and outstanding writes need no sum, because the main process has the readers' samples and commands.
        """
        records = self._survey.records
        readers = tuple(record.status() for record in records)
        counters = Counters.total(record.counters for record in records)
        received, sent = own.requests.received + counters.received, own.requests.sent + counters.sent
        return replace(
            own,
            connections=own.connections + sum(each.connections for each in readers),
            watches=own.watches + sum(each.watches for each in readers),
            requests=replace(own.requests, received=received, sent=sent),
            readers=readers,
        )

    def add_to_statistics(self, own: Statistics) -> Statistics:
        """Return the statistics with the readers' lists and counters. `own.status` must include the readers already."""
        records = self._survey.records
        counters = Counters.total(record.counters for record in records)
        clients = replace(
            own.clients,
            count_watches=self._count_watches,
            watched_paths=chain(own.clients.watched_paths, *(record.lists.watched_paths for record in records)),
            connections=chain(*(record.lists.connections for record in records), own.clients.connections),
        )
        totals = replace(
            own.totals,
            long_replies=own.totals.long_replies + counters.long_replies,
            dropped_connections=own.totals.dropped_connections + counters.dropped_connections,
        )
        return replace(own, clients=clients, totals=totals)

    def reset_connection_counters(self) -> None:
        """Pass `crst` to the readers."""
        self._survey.reset_connections()

    def _count_watches(self) -> WatchCount:
        """Count the watches of all processes. A path that several processes watch counts once."""
        watches, records = self._replica.frontend.watches, self._survey.records
        counts = [watches.count(), *(record.figures.watches for record in records)]
        total = WatchCount(*map(sum, zip(*counts, strict=True)))
        hashes = list(chain(path_hashes(watches), *(record.lists.path_hashes for record in records)))
        repeated = len(hashes) - len(set(hashes))
        return total._replace(paths=max(total.paths - repeated, 0))  # the counts may be newer than the lists
