"""Recent releases of leases, which stop the requests for a lease that they have overtaken.

A request can wait at a frozen member while its caller is cancelled, and releases the lease through another member. The
request would then begin a lease that no process releases. The log does not say when a request was sent, so the state
tells only whether a release *may* have overtaken it. A wrong suspicion costs a running call one more request.
"""

from hashlib import blake2b
from typing import Final, NamedTuple

import msgspec

from coord.core.state.sessions.leases import Session

MAX_RELEASES: Final = 2048
"""Number of pairs of a lock and an owner whose releases are kept. All members must use the same limit, so changing it
needs a new feature level."""

MAX_DELAY_TIMEOUTS: Final = 2
"""Number of session timeouts after which no request can still be on its way. A client leaves a silent server within one
timeout, and the session of a dead client ends within another one."""


class Release(NamedTuple):
    """A command that has released a lease, or has found no lease to release."""

    zxid: int
    clock_ms: int
    session: int


class Releases(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """The latest releases. They are replicated, and are recorded from `LEASE_SAFETY_LEVEL` on."""

    latest: dict[int, tuple[Release, ...]] = {}
    """By the hash of a lock and an owner: their latest release, and the latest release of another session. The pair
    with the oldest release comes first."""

    forgotten: Release | None = None
    """The newest release that the full table has dropped. It counts for all locks and owners."""

    def copy(self) -> Releases:
        return Releases(dict(self.latest), self.forgotten)

    def record(self, lock: str, owner: str, release: Release) -> None:
        """Add the newest release."""
        key = _hash(lock, owner)
        of_other_sessions = [earlier for earlier in self.latest.pop(key, ()) if earlier.session != release.session]
        self.latest[key] = (release, *of_other_sessions[:1])

        if len(self.latest) > MAX_RELEASES:
            self.forgotten = self.latest.pop(next(iter(self.latest)))[0]

    def may_have_overtaken(self, lock: str, owner: str, session: Session, sent_after: int, clock_ms: int) -> bool:
        """Return whether a release may be younger than a request that `session` sent after the zxid `sent_after`."""
        # The commands of one session stay in order.
        releases = [release for release in self.latest.get(_hash(lock, owner), ()) if release.session != session.id]
        if self.forgotten is not None:
            releases.append(self.forgotten)
        min_clock_ms = clock_ms - MAX_DELAY_TIMEOUTS * session.span_ms
        return any(release.zxid > sent_after and release.clock_ms >= min_clock_ms for release in releases)


def _hash(lock: str, owner: str) -> int:
    """Return a key of a fixed size, because a path can have a megabyte."""
    return int.from_bytes(blake2b(f"{lock}\0{owner}".encode(), digest_size=7).digest())
