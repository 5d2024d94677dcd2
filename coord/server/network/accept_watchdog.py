"""A thread that closes new connections while the main loop does not accept them.

The kernel completes the connections to a listening socket by itself. A client cannot tell such a connection from a
server that is about to answer, and go-zookeeper waits for that answer longer than its session lasts. The main loop
accepts no connections in these states:

* The server loads its data: at its start, or when it restarts itself.
* The loop is blocked, for example in a sync of a disk that has stopped responding.
* The loop reads nothing from clients, because the log does not take their earlier commands (back-pressure).

Only a thread can act in all of these states. `coord.core.frontend.sessions.deadlines` covers the accepted connections.
"""

import logging
import socket
from collections.abc import Sequence
from contextlib import suppress
from threading import Event, Thread
from typing import Final, Self

from coord.platform.poll import is_readable
from coord.platform.sockets import accept
from coord.server.configuration.settings import BACKLOG

log = logging.getLogger("coord.server")

CHECK_INTERVAL: Final = 0.25
"""Seconds between two checks for connections that wait."""

MAX_STALLED_CHECKS: Final = 4
"""Number of checks that may find waiting connections before the next check closes them: 1 s. Checks are counted
instead of seconds, so that a pause of the whole process closes no connection."""


class AcceptWatchdog:
    """Watches non-blocking listening sockets during a `with` block. The sockets may be closed meanwhile."""

    def __init__(self, listeners: Sequence[socket.socket]) -> None:
        self._listeners = listeners
        self._stalled_checks = 0
        """Number of checks that have found waiting connections since the main loop last accepted any."""
        self._has_started = False
        self._is_over = Event()
        self._thread = Thread(target=self._watch, name="watchdog", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self._is_over.set()
        self._thread.join()

    def on_started(self) -> None:
        """Record that the server has loaded its data. Until then, it is normal that connections wait."""
        self._has_started = True

    def on_accepting(self) -> None:
        """Record that the main loop accepts connections."""
        self._stalled_checks = 0

    def check(self) -> None:
        """Close the waiting connections if the main loop is overdue. The thread calls this at each interval."""
        waiting = [listener for listener in self._listeners if is_readable(listener)]
        if not waiting:
            return

        self._stalled_checks += 1
        if self._stalled_checks > MAX_STALLED_CHECKS:
            for listener in waiting:
                _close_waiting(listener)
        if self._stalled_checks == MAX_STALLED_CHECKS + 1:  # log once per stall
            level = logging.WARNING if self._has_started else logging.INFO
            log.log(level, "closing new connections: this member is starting, or waits for its disk or for a quorum")

    def _watch(self) -> None:
        while not self._is_over.wait(CHECK_INTERVAL):
            self.check()


def _close_waiting(listener: socket.socket) -> None:
    with suppress(OSError):  # usually, no more connections wait; after other errors the next check tries again
        for _ in range(BACKLOG):
            accept(listener)[0].close()
