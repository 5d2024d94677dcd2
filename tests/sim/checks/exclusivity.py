"""Checks, in true time, that not too many clients believe that they hold a lock or lease.

The check uses each holder's own belief, not the servers' state. A claim begins when the client learns that it has won.
It ends when the client releases the lock, or when its session or lease may have expired by its own clock. An ended
claim never becomes valid again. Two claims therefore overlap only if one begins while the other is valid, and it is
enough to check when a claim begins.

When the servers end a session, two more conditions are checked: the holder must no longer believe in it, and a
client that treats every reply as proof of a live session must have had time to notice.
"""

from collections.abc import Callable, Container
from dataclasses import dataclass, field

import trio

from coord.testing.sim.violation import Violation
from coord_client._session.session import Session


@dataclass(frozen=True, slots=True)
class Claim:
    who: str
    token: int
    believes: Callable[[], bool]
    """Returns whether the holder still believes that it holds the lock."""
    limit: float = 1
    """Number of clients that may hold the lock together with this claim: infinite for a reader. Claims with
    different limits exclude each other."""
    continues: bool = False
    """Whether the claim renews or takes over a lease, and so repeats that lease's token."""


@dataclass(slots=True)
class Exclusivity:
    is_promised: bool
    """Whether exclusivity is promised. It is not in runs whose clocks drift by more than leases allow."""

    claims: dict[str, list[Claim]] = field(default_factory=dict)
    """Claims that may still be valid, by lock."""

    last_tokens: dict[str, int] = field(default_factory=dict)
    """Token of the latest exclusive claim, by lock."""
    won: int = 0

    def begin(self, lock: str, claim: Claim) -> None:
        """Record that `claim.who` has learned that it holds `lock`. Check that not too many believe the same."""
        others, last = [one for one in self.claims.get(lock, ()) if one.believes()], self.last_tokens.get(lock, 0)
        holders = self.claims[lock] = [*others, claim]
        if self.is_promised and any(len(holders) > one.limit or one.limit != claim.limit for one in holders):
            raise Violation(
                "never too many believers of one lock",
                f"{claim.who} won {lock} with {claim.token}, {' and '.join(one.who for one in others)} still believes",
            )
        min_token = last if claim.continues else last + 1
        if self.is_promised and claim.token < min_token:
            raise Violation(
                "fencing tokens strictly increase",
                f"{claim.who} won {lock} with token {claim.token} after {last}",
            )
        if claim.limit == 1:
            self.last_tokens[lock] = max(claim.token, last)
        self.won += 1

    def end(self, lock: str, claim: Claim) -> None:
        """Record that the holder has released the lock, or has noticed that its claim has ended."""
        self.claims[lock] = [one for one in self.claims[lock] if one is not claim]


@dataclass(frozen=True, slots=True)
class Belief:
    """A client's view of its own session."""

    who: str
    believes: Callable[[], bool]
    """Returns whether the client acts as the holder now."""

    is_given_up: Callable[[], bool]
    """Returns whether the client itself has asked to end the session."""


def belief_in(session: Session, id_: int, who: str, closed: Container[int] = ()) -> Belief:
    """Return the client library's view of the session `id_`. `closed`: ids that the client has asked to close."""

    def believes() -> bool:
        return session.session_id == id_ and id_ not in closed and trio.current_time() < session.deadline

    return Belief(who, believes, lambda: id_ in closed)


SILENCE_BEFORE_END = 0.5
"""Minimum time without replies before a session expires, as a fraction of its timeout.

ZooKeeper clients treat every reply as a sign that their session is alive, and disconnect only after two thirds of the
timeout without one. Servers therefore send nothing to a session in the last two thirds of its life. With clock drift,
at least half of the timeout remains.
"""


@dataclass(slots=True)
class LeaseBook:
    """Clients' views of the sessions that were granted to them."""

    is_promised: bool
    beliefs: dict[int, Belief] = field(default_factory=dict)
    ended: set[int] = field(default_factory=set)
    answered_at: dict[int, float] = field(default_factory=dict)
    """True time of the last message from a server, by session."""

    def granted(self, lease: int, belief: Belief) -> None:
        """Record that the client has learned of its lease. If the lease has already ended, the client must know it."""
        self.beliefs[lease] = belief
        if lease in self.ended:
            self._judge(lease, belief)

    def on_end(self, lease: int, ttl: float, now: float) -> None:
        """Record that a lease of `ttl` seconds has ended in the log: it was closed, or has expired."""
        self.ended.add(lease)
        belief = self.beliefs.get(lease)
        if belief is not None:
            self._judge(lease, belief)
            if belief.is_given_up():
                return
        answered_at = self.answered_at.pop(lease, None)
        if self.is_promised and answered_at is not None and now < answered_at + SILENCE_BEFORE_END * ttl:
            raise Violation(
                "a session does not expire soon after a reply",
                f"session {lease} of {ttl:.3f} s has ended, a server spoke to it {now - answered_at:.3f} s before",
            )

    def _judge(self, lease: int, belief: Belief) -> None:
        if self.is_promised and belief.believes():
            raise Violation("no lease ends while its holder believes in it", f"lease {lease} of {belief.who} has ended")
