"""Wakes the consumers that wait for an item of a queue: one consumer for each item that becomes free.

Waking all consumers would make each item cost as many claims as there are idle consumers. But a woken consumer may be
frozen, or may have stopped waiting. So while an item stays free, twice as many consumers are woken after each
`CLAIM_TIMEOUT`. Only the log decides which claim gets an item, so a consumer that is woken in vain loses nothing.
"""

from collections import OrderedDict
from math import inf
from typing import Annotated, Final, NamedTuple

from coord.core.frontend.turn.clock import TurnClock
from coord.core.limits import Limit
from coord.core.state.machine import Machine
from coord.core.state.znodes.watches import Watches

CLAIM_TIMEOUT: Final = 0.1
"""Seconds for which woken consumers get to claim an item: a round trip and a commit between regions."""

MAX_WOKEN: Final[Annotated[int, Limit(smallest=1)]] = 256
"""Number of consumers of one queue that are woken at once, and number of queues that are checked in one turn."""


class _Check(NamedTuple):
    """The next look at a queue whose consumers were woken."""

    deadline: float
    consumers: int
    """Number of consumers to wake if an item is still free."""


class ConsumerWakeups:
    """Decides when the watches of waiting consumers fire (`ClaimRequest`)."""

    def __init__(self, machine: Machine, watches: Watches, clock: TurnClock) -> None:
        self._machine = machine
        self._watches = watches
        self._clock = clock
        self.checks: OrderedDict[str, _Check] = OrderedDict()
        """The next check of each directory, the earliest first."""

    def next_deadline(self) -> float:
        return next(iter(self.checks.values())).deadline if self.checks else inf

    def on_applied(self) -> None:
        """Wake a consumer for each item that the latest entry batch has left free."""
        queues = self._machine.indexes.queues
        for directory, count in queues.freed.items():
            self._wake(directory, min(count, queues.count_free(directory)))
        queues.freed.clear()

    def tick(self) -> None:
        """Wake further consumers for the items that are still free. No entry batch may be partly applied."""
        for _ in range(MAX_WOKEN):
            if self.next_deadline() > self._clock.now:
                return
            directory, check = self.checks.popitem(last=False)
            if self._machine.indexes.queues.count_free(directory):
                self._wake(directory, check.consumers)

    def _wake(self, directory: str, count: int) -> None:
        if count and self._watches.has_consumers(directory):
            count, machine = min(count, MAX_WOKEN), self._machine
            self._watches.wake_consumers(directory, count, machine.applied_index, machine.znodes[directory].acl)
            self.checks.setdefault(directory, _Check(self._clock.now + CLAIM_TIMEOUT, 2 * count))
