"""Connection attempts: try the servers one after the other, and remember why each attempt has failed.

A client cannot tell a frozen server from a slow one, and one address may be a load balancer with both behind it. So if
an attempt gets no answer, the next attempt starts beside it. The first answer cancels the other attempts.

The handshake of a cancelled attempt may still reach a server, and move the session there. The client then loses its new
connection. It knows by then how long an attempt takes, and waits long enough before it starts a second one.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from enum import Enum
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

import anyio
import anyio.lowlevel

from coord_client._runtime.logs import log
from coord_client._session.dialing import ByteStream, close_now, dial_tcp, start_tls
from coord_client._session.host_provider import FIRST_PAUSE, HostProvider
from coord_client._session.options import SessionOptions
from coord_client._session.sasl import awaits_ticket
from coord_client._session.transport import OnAnswer, Transport
from coord_protocol.address import Address
from coord_protocol.dns import POLL, Answer, Name, describe, look_up
from coord_protocol.errors import ConnectionLost

if TYPE_CHECKING:
    from random import Random

# Range of the timeout for one attempt, in seconds. An attempt includes the handshake.
MIN_ATTEMPT: Final = 0.5
MAX_ATTEMPT: Final = 5.0

MIN_HEAD_START: Final = 0.1
"""Least number of seconds that an attempt runs before the next attempt starts beside it, as in RFC 8305."""

ASSUMED_SERVERS: Final = 3
"""Least number of attempts that start in one round's time if the client has no deadline to meet."""

# Shares of the time that the session or a grant has left when a connection ends.
HEAD_START_SHARE: Final = 1 / 8
URGENT_PAUSE_SHARE: Final = 1 / 16

MAX_PAUSE_SHARE: Final = 1 / 3
"""Share of a round's time that one pause may take. A longer pause could outlast a short session."""

WARN_AFTER: Final = 2.0
"""Seconds after a lost connection until the client logs a warning. A planned restart of one server is no fault: the
client reaches another server in less time, also if the cluster must first elect a leader."""


_LOOK_UP: Final = ""
"""Key of a look-up's failure among the failures of a server's IP addresses."""


class _Step(Enum):
    """Steps of an attempt after the look-up. The value begins the description of a failure."""

    CONNECTION = "the connection failed: "
    TLS = "TLS failed: "
    HANDSHAKE = ""


class _Failure(NamedTuple):
    """Reason why an attempt to connect to a server has failed."""

    text: str
    may_lack_quorum: bool = False
    """True if the handshake got no answer. A server without a quorum keeps it waiting, or closes the connection."""
    may_require_tls: bool = False
    """True if the server has closed a plain connection without an answer."""

    def __str__(self) -> str:
        guess = "it may have no quorum, or accept only TLS" if self.may_require_tls else "it may have no quorum"
        return f"{self.text}; {guess}" if self.may_lack_quorum else self.text


class _Pace(NamedTuple):
    """The times of one search for a server, in seconds. No I/O.

    `deadline` is the next time at which the session or a grant may end, or inf. `servers` counts the IP addresses.

    >>> pace = _Pace(began_at=0, round_timeout=6, expected=0.01)
    >>> pace.longest_pause(deadline=8), pace.timeout(servers=6), pace.head_start(3, 0, 8, is_alone=False)
    (0.5, 2.0, 1.0)
    """

    began_at: float
    round_timeout: float
    """Time in which each server should be tried once."""
    expected: float
    """Time that a successful attempt probably takes."""

    def longest_pause(self, deadline: float) -> float:
        """Return the limit for the pause before an attempt."""
        urgent = max(FIRST_PAUSE, (deadline - self.began_at) * URGENT_PAUSE_SHARE)
        return min(urgent, self.round_timeout * MAX_PAUSE_SHARE)

    def timeout(self, servers: int) -> float:
        """Return the limit for an attempt. More servers must not shorten it: a handshake waits for the disks."""
        return self._turn(min(servers, ASSUMED_SERVERS))

    def head_start(self, servers: int, now: float, deadline: float, *, is_alone: bool) -> float:
        """Return the time until the next attempt starts beside this one. `is_alone`: no other attempt is running."""
        if deadline == inf:
            share = self.round_timeout / ASSUMED_SERVERS
        elif is_alone:  # a slower server could not answer both a handshake and a keep-alive
            share = (deadline - now) / 2
        else:
            share = (deadline - self.began_at) * HEAD_START_SHARE
        return max(MIN_HEAD_START, min(share, self._turn(servers)), self.expected * 1.5)

    def _turn(self, servers: int) -> float:
        return max(MIN_ATTEMPT, min(MAX_ATTEMPT, self.round_timeout / servers))


_Handshake = Callable[[Address, ByteStream, OnAnswer], Awaitable[Transport]]


class _Race:
    """Attempts that run at the same time. Only one attempt at a time continues after its server's first answer."""

    def __init__(self) -> None:
        self.tasks = anyio.create_task_group()
        self.outcome: Transport | Exception | None = None
        """Connection or error that has ended the race; None until then."""
        self._running: list[anyio.CancelScope] = []
        self._answered: anyio.Event | None = None
        """Event for the end of the latest attempt that got an answer."""

    @property
    def is_empty(self) -> bool:
        """Whether no attempt is running."""
        return not self._running

    async def add(self, attempt: Callable[[OnAnswer], Awaitable[Transport | None]], head_start: float) -> None:
        """Start an attempt. Wait until it has failed, or has got no answer for `head_start` seconds."""
        scope, ended = anyio.CancelScope(), anyio.Event()

        async def cancel_others() -> None:
            await anyio.lowlevel.checkpoint_if_cancelled()  # two answers may arrive in one turn of the event loop
            self._answered = ended
            for other in self._running:
                if other is not scope:
                    other.cancel()

        async def run() -> None:
            with scope:
                try:
                    self.outcome = await attempt(cancel_others) or self.outcome
                except Exception as error:  # `connect` raises it, without an exception group
                    self.outcome = self.outcome or error
            if self.outcome is not None:
                self.tasks.cancel_scope.cancel()
            self._running.remove(scope)
            ended.set()

        await self._wait_for_answered()
        self._running.append(scope)
        self.tasks.start_soon(run)
        with anyio.move_on_after(head_start):
            await ended.wait()
        await self._wait_for_answered()

    async def _wait_for_answered(self) -> None:
        if self._answered is not None and not self._answered.is_set():
            await self._answered.wait()
        await anyio.lowlevel.checkpoint_if_cancelled()


class Connector:
    """Finds a server that accepts the session's handshake."""

    def __init__(self, host_provider: HostProvider, options: SessionOptions, rng: Random) -> None:
        self.host_provider = host_provider
        self._options = options
        self._rng = rng
        self._connected_at = -inf
        self._latest_duration = 0.0
        """Seconds that the latest successful attempt took."""
        self._shortest_duration = inf
        """Seconds that the fastest successful attempt took."""
        self._closed_because: str | None = None
        """Reason why the last connection has ended; None until a connection ends."""
        self._failures: dict[Address, dict[str, _Failure]] = {}
        """Latest failure at each IP address of each server that was tried since the last connection has ended."""
        self._new_names: dict[Address, Name] = {}
        """Servers that are skipped until the first look-up of their name has finished."""
        self._log_level = logging.WARNING
        """Level of failed attempts. Before the first connection they are warnings, because an address may be wrong."""

    @property
    def last_error(self) -> str:
        """Message that says why the last connection has ended, and why each server could not be reached since."""
        reasons = [
            f"{_label(address, ip)}: {failure}"
            for address, failures in self._failures.items()
            for ip, failure in failures.items()
        ]
        if self._closed_because is not None:
            reasons.insert(0, f"last connection: {self._closed_because}")
        return " | ".join(reasons) or "no server was tried yet"

    @property
    def may_lack_quorum(self) -> bool:
        """Whether a server has not answered an attempt, which is how a server without a quorum behaves."""
        return any(failure.may_lack_quorum for failures in self._failures.values() for failure in failures.values())

    def may_connect_within(self, seconds: float) -> bool:
        """Return False if the client has one address, and each connection to it took longer than `seconds`."""
        return len(self.host_provider.addresses) > 1 or self._shortest_duration <= seconds

    def start_look_ups(self) -> list[Name]:
        """Look up the names of all servers at the same time. Return the names whose first look-up is not finished."""
        if self._options.dial is dial_tcp:
            names = {address: look_up(address.host) for address in self.host_provider.addresses}
            self._new_names = {address: name for address, name in names.items() if name.is_new}
        return list(self._new_names.values())

    async def connect(
        self, do_handshake: _Handshake, round_timeout: float, next_deadline: Callable[[float], float]
    ) -> Transport:
        """Try servers until `do_handshake` succeeds with one, and return its result.

        `round_timeout`: seconds in which each server should be tried once. The attempts share this time equally.
        `next_deadline`: returns the first time after its argument at which the session or a grant may end, or inf.
        """
        self.start_look_ups()
        began_at, race = anyio.current_time(), _Race()
        # One slow attempt, as during an election, says little about much later attempts.
        is_recent = began_at < self._connected_at + round_timeout
        expected = self._latest_duration if is_recent else min(self._latest_duration, self._shortest_duration)
        pace = _Pace(began_at, round_timeout, expected)
        try:
            async with race.tasks:
                if self._closed_because is not None:
                    race.tasks.start_soon(self._warn_of_outage)
                while race.outcome is None:
                    deadline = next_deadline(anyio.current_time())
                    address = await self._next_server(pace.longest_pause(deadline))
                    ips = await self._ips_of(address)
                    self._rng.shuffle(ips)
                    servers = len(self.host_provider.addresses) * len(ips)
                    for ip in ips:
                        attempt = partial(self._attempt, address, ip, do_handshake, pace.timeout(servers))
                        now = anyio.current_time()
                        await race.add(attempt, pace.head_start(servers, now, deadline, is_alone=race.is_empty))
        except BaseException:
            if isinstance(race.outcome, Transport):
                await close_now(race.outcome.stream)
            raise
        if isinstance(race.outcome, Exception):
            raise race.outcome
        assert race.outcome is not None, "only an outcome ends the race"
        return race.outcome

    def on_disconnected(self, reason: str) -> None:
        """Record why a connection has ended, and forget the failed attempts before that connection."""
        self._closed_because = reason
        self._failures = {}
        self._log_level = logging.INFO

    async def _warn_of_outage(self) -> None:
        await anyio.sleep(WARN_AFTER)
        log.warning("no connection for %g s: %s", WARN_AFTER, self.last_error)
        self._log_level = logging.WARNING

    async def _next_server(self, longest_pause: float) -> Address:
        """Pause, and return the server to try. A late first answer of the name server ends the pause."""
        pause, address = self.host_provider.next_attempt(longest_pause)
        end = anyio.current_time() + pause
        while self._new_names and anyio.current_time() < end:
            for late, name in self._new_names.items():
                if not name.is_new:
                    del self._new_names[late]
                    return late
            await anyio.sleep(POLL)
            pause = max(0.0, end - anyio.current_time())
        await anyio.sleep(pause)
        return address

    async def resolve(self, address: Address) -> Answer:
        """Return the known IP addresses of a server, without waiting for a slow name server."""
        if self._options.dial is dial_tcp:
            return await look_up(address.host).resolve(anyio.sleep)
        return Answer((address.host,))  # a custom `dial` gets the unresolved name

    async def _ips_of(self, address: Address) -> list[str]:
        """Return the IP addresses to try for a server, and record a failure of its look-up."""
        ips, problem = await self.resolve(address)
        current = (*ips, _LOOK_UP) if problem else ips
        self._failures[address] = {ip: old for ip, old in self._failures.get(address, {}).items() if ip in current}
        if problem:
            self._record(address, _LOOK_UP, _Failure(f"{problem}; using its last known address" if ips else problem))
        return list(ips)

    async def _attempt(
        self,
        address: Address,
        ip: str,
        do_handshake: _Handshake,
        timeout: float,
        on_answer: OnAnswer,
    ) -> Transport | None:
        """Try one IP address of a server. If that fails, record the step and the reason, and return None."""
        failures = self._failures.setdefault(address, {})
        is_first = ip not in failures

        def begin(step: _Step) -> _Step:
            if is_first:  # `connect_timeout` may end before this attempt
                failures[ip] = _Failure(f"{step.value}no answer yet", step is _Step.HANDSHAKE)
            return step

        async def restart_timeout() -> None:
            if not scope.cancel_called:  # with a later deadline, `fail_after` would end without `TimeoutError`
                scope.deadline = anyio.current_time() + timeout  # a login is one more write, and the disks may be slow
            await on_answer()

        began_at, step = anyio.current_time(), begin(_Step.CONNECTION)
        try:
            with anyio.fail_after(timeout) as scope:
                stream = await self._options.dial(Address(ip, address.port))
                try:
                    if self._options.tls is not None:
                        step = begin(_Step.TLS)
                        stream = await start_tls(stream, self._options.tls, address.host)
                    step = begin(_Step.HANDSHAKE)
                    transport = await do_handshake(address, stream, restart_timeout)
                except BaseException:
                    await close_now(stream)
                    raise
        except TimeoutError:
            # The text omits the timeout, which varies: each attempt would count as a new reason, and be logged.
            failure = _Failure(f"{step.value}no answer in time", step is _Step.HANDSHAKE)
            if step is _Step.HANDSHAKE and awaits_ticket(address.host):
                failure = _Failure("Kerberos has no ticket yet: its name server or KDC is slow")
        except anyio.EndOfStream:
            text = f"{step.value}it closed the connection during the handshake"
            failure = _Failure(text, step is _Step.HANDSHAKE, may_require_tls=self._options.tls is None)
        except anyio.BrokenResourceError:
            failure = _Failure(f"{step.value}the connection broke during the handshake")
        except (OSError, ValueError, ConnectionLost) as error:
            failure = _Failure(f"{step.value}{describe(error)}")
        else:
            self._connected_at = anyio.current_time()
            self._latest_duration = self._connected_at - began_at
            self._shortest_duration = min(self._shortest_duration, self._latest_duration)
            return transport
        self._record(address, ip, failure)
        return None

    def _record(self, address: Address, ip: str, failure: _Failure) -> None:
        if self._failures.setdefault(address, {}).get(ip) != failure:  # log each new reason, not each attempt
            log.log(self._log_level, "cannot connect to %s: %s", _label(address, ip), failure)
        self._failures[address][ip] = failure


def _label(address: Address, ip: str) -> str:
    return str(address) if ip in (address.host, _LOOK_UP) else f"{address} ({ip})"
