"""The functions through which a member reaches the program that runs it. `coord.core.config` has the fixed values."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from coord.core.frontend.sessions.logins import LoginSecrets
from coord.core.raft.types import MemberId
from coord.core.replica.reporting.events import Event
from coord.core.state.sessions.leases import EndedLease
from coord.core.status import CertificateStatus, SecurityStatus


@dataclass(frozen=True, slots=True)
class Environment:
    """Everything that a member takes from the outside world apart from its inputs. The simulator replaces all of it."""

    jitter: Callable[[], float]
    """Returns a random number in [0, 1), for election timeouts."""

    entropy: Callable[[int], bytes]
    """Returns the given number of unpredictable bytes, for secrets."""

    stopwatch: Callable[[], float] = lambda: 0.0
    """Returns seconds since any fixed time. The `Budget` of a turn is measured with it."""

    on_event: Callable[[Event], None] = lambda event: None
    """Gets the events for the server's log."""

    on_ended: Callable[[Sequence[EndedLease], int], None] = lambda ended, at_ms: None
    """Gets the sessions and leases that have ended, with the cluster's time in ms."""

    unwritten_audit_bytes: Callable[[], int] = lambda: 0
    """Returns the bytes of audit records that wait for their disk; 0 if that disk has failed, so that no client waits
    for it."""

    logins: LoginSecrets = field(default_factory=LoginSecrets)

    is_linked: Callable[[MemberId], bool] = lambda member: False
    """Returns whether this member has a link to another member."""

    link_problem: Callable[[MemberId], str] = lambda member: ""
    """Returns why there is no link to a member, or "". Only for messages: no decision depends on it."""

    certificates: Callable[[], tuple[CertificateStatus, ...]] = tuple
    """Returns the validity of the server's certificates. Only for the status."""

    security: Callable[[bytes], SecurityStatus] = lambda key: SecurityStatus()
    """Returns the server's security, with fingerprints that are made with the given key. Only for the status."""
