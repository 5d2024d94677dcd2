"""The queue of the tasks and threads that share one lock object. It is local to this process, and sends no requests."""

from collections import OrderedDict

from coord_client._runtime.event_loop import Event, new_event


class Ticket:
    """A caller's entry in a `LocalQueue`."""

    __slots__ = ("admitted",)

    admitted: Event
    """Is set when the caller is admitted. Exists only if the caller has to wait."""


class LocalQueue:
    """A first-in, first-out queue that admits its first `capacity` callers.

    Only an admitted caller joins the lock's queue on the servers. A caller keeps its ticket while it waits there and
    while it holds the lock. After a loss, the holder keeps its ticket until the lock is freed.
    """

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._admitted: set[Ticket] = set()
        self._waiting: OrderedDict[Ticket, None] = OrderedDict()
        """The tickets of the other callers, oldest first. A plain dict gets slow if it is emptied from the front."""

    def join(self) -> Ticket:
        """Add a caller to the end of the queue. The caller must pass the ticket to `leave` exactly once."""
        ticket = Ticket()
        if len(self._admitted) < self._capacity:
            self._admitted.add(ticket)
        else:
            ticket.admitted = new_event()
            self._waiting[ticket] = None
        return ticket

    @property
    def newest_must_wait(self) -> bool:
        """Whether the caller that has just joined must wait for its ticket, because it is not admitted yet."""
        return bool(self._waiting)

    def leave(self, ticket: Ticket) -> None:
        """Remove a caller. If it was admitted, admit the oldest waiter."""
        if ticket in self._waiting:
            del self._waiting[ticket]
            return

        self._admitted.remove(ticket)
        if self._waiting:
            oldest, _ = self._waiting.popitem(last=False)
            self._admitted.add(oldest)
            oldest.admitted.set()
