"""The identity and the deadline of the current session, and the locks that depend on them."""

from collections.abc import Iterator
from contextlib import contextmanager
from math import inf
from typing import Final

from coord_client._runtime.event_loop import Event
from coord_client._runtime.validity import ValidityScope
from coord_client._session.connection import NO_PASSWORD, NO_SESSION, Connected

_EXPIRED: Final = "the session has expired"


class SessionLifetime:
    """Tracks which session the client has, and until when that session is known to be alive.

    Times are on the clock of `anyio.current_time()`.
    """

    def __init__(self, timeout: float, drift: float) -> None:
        self.session_id = NO_SESSION
        self.password = NO_PASSWORD
        self.timeout = timeout
        """Session timeout in seconds: as requested before the first handshake, then as granted by the server."""
        self.confirmed_at = -inf
        """Time at which the last answered ping or handshake was sent; -inf without a session."""
        self.expiries = 0
        """Number of sessions that have expired so far."""
        self.has_ephemerals = False
        """Whether the application itself has created an ephemeral znode in this session."""
        self._drift = drift
        self._guarded: list[ValidityScope] = []
        """Scopes of the locks and other grants that end with the session."""
        self.leases: list[ValidityScope] = []
        """Scopes of the leases that the client holds. They outlast the session, but need a connection in time."""
        self.claims: dict[tuple[str, object], list[object]] = {}
        """Claims of locks that are not released yet, by the lock's path and by the task or thread that made them."""
        self.starting_release: Event | None = None
        """Event of the latest release in the background, until that release has queued its request."""

    @property
    def deadline(self) -> float:
        """Latest time at which the session is known to be alive."""
        return self.confirmed_at + self.timeout * (1 - self._drift)

    @property
    def is_relied_on(self) -> bool:
        """Whether any write of the application may rely on something that ends with this session."""
        return self.has_ephemerals or bool(self._guarded)

    def next_deadline(self, now: float) -> float:
        """Return the first deadline of the session or of a lease after `now`, or inf if all have passed."""
        deadlines = (self.deadline, *(lease.deadline for lease in self.leases))
        return min((deadline for deadline in deadlines if deadline > now), default=inf)

    def next_loss(self) -> float:
        """Return the time at which the session or the first grant must be given up, unless a server confirms them."""
        return min([self.deadline, *(grant.stop_at for grant in (*self._guarded, *self.leases))])

    def on_connected(self, handshake: Connected) -> None:
        """Record the session that a server has created or resumed."""
        self.session_id = handshake.session_id
        self.password = handshake.password
        self.timeout = handshake.timeout

    def on_confirmed(self, sent_at: float) -> None:
        """Extend the session and all guarded scopes, because a ping or handshake sent at `sent_at` was answered."""
        self.confirmed_at = sent_at
        for validity in self._guarded:
            validity.extend(self.deadline)

    def on_expired(self) -> None:
        """Forget the session, and end all guarded scopes."""
        self.expiries += 1
        self.has_ephemerals = False
        self.session_id = NO_SESSION
        self.password = NO_PASSWORD
        self.confirmed_at = -inf
        self.end_guarded(_EXPIRED)

    def end_guarded(self, reason: str) -> None:
        """End all guarded scopes, which cancels the work in them."""
        for validity in self._guarded:
            validity.end(reason)

    @contextmanager
    def guarding(self, validity: ValidityScope, session_id: int) -> Iterator[None]:
        """Within the `with` block, give `validity` the deadline of the session `session_id`, and end it at expiry.

        If that session has expired already, `validity` ends at once.
        """
        self._guarded.append(validity)
        if session_id != self.session_id:
            validity.end(_EXPIRED)
        else:
            validity.extend(self.deadline)
        try:
            yield
        finally:
            self._guarded.remove(validity)
