"""Statistics of a server with readers: the sums and lists of all its processes."""

from collections.abc import Callable
from dataclasses import replace
from itertools import chain
from typing import Any

import trio

from coord.admin.facts import Statistics
from coord.frontend.visibility import Viewer
from coord.readers.member import ReplicaWithReaders
from coord.server.readers.hubs import MemberHub
from coord.server.readers.reporter import Counters, path_hashes
from coord.server.readers.survey import SURVEYED
from coord.server.statistics import Monitor
from coord.tree.watches import WatchCount
from coord_protocol.status import ServerStatus


class MemberMonitor(Monitor):
    _replica: ReplicaWithReaders
    _hub: Callable[[], MemberHub]

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._replica.reads.status = self._status

    async def refresh(self, word: str) -> None:
        if word in SURVEYED:
            survey, done = self._hub().survey, trio.Event()
            survey.add(done, word, done.set)
            try:
                await done.wait()
            finally:
                survey.discard(done)

    def look(self) -> Statistics:
        own, records = super().look(), self._hub().survey.records
        counters = Counters.total(record.counters for record in records)
        return replace(
            own,
            count_watches=self._count_watches,
            watched_paths=chain(own.watched_paths, *(record.lists.watched_paths for record in records)),
            connections=chain(*(record.lists.connections for record in records), own.connections),
            long_replies=own.long_replies + counters.long_replies,
            dropped_connections=own.dropped_connections + counters.dropped_connections,
        )

    def restart_connections(self) -> None:
        super().restart_connections()
        self._hub().survey.reset_connections()

    def _status(self, viewer: Viewer | None = None) -> ServerStatus:
        """Latency and outstanding writes need no sum: the member has the readers' samples and commands."""
        own, records = super()._status(viewer), self._hub().survey.records
        readers = tuple(record.status() for record in records)
        counters = Counters.total(record.counters for record in records)
        received, sent = own.requests.received + counters.received, own.requests.sent + counters.sent
        return replace(
            own,
            connections=own.connections - self._replica.count_proxies() + sum(each.connections for each in readers),
            watches=own.watches + sum(each.watches for each in readers),
            requests=replace(own.requests, received=received, sent=sent),
            readers=readers,
        )

    def _count_watches(self) -> WatchCount:
        watches, records = self._replica.watches, self._hub().survey.records
        counts = [watches.count(), *(record.figures.watches for record in records)]
        total = WatchCount(*map(sum, zip(*counts, strict=True)))
        hashes = list(chain(path_hashes(watches), *(record.lists.path_hashes for record in records)))
        repeated = len(hashes) - len(set(hashes))
        return total._replace(paths=max(total.paths - repeated, 0))  # the counts may be newer than the lists
