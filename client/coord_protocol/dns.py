"""Host name lookups for servers, clients and commands.

A lookup takes 5 s if the first name server is down, and cannot be cancelled. Lookups are therefore independent of
connection attempts:

* Each name has at most one lookup at a time. It runs in a daemon thread, which does not delay the process's exit.
* The process keeps the outcome, even if the caller has stopped waiting for it.
* Each use of a name starts a new lookup, because a server may get a new address. If that lookup is slow or fails, the
  caller gets the last known addresses.

Callers poll for the outcome, which works in the same way on trio, on asyncio and in threads.
"""

import os
import socket
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import lru_cache
from ipaddress import ip_address
from math import inf
from typing import Final, NamedTuple

from coord_protocol.address import Address

LOOK_UP_TIMEOUT: Final = 30.0
"""Seconds to wait for a name's first lookup. glibc waits 5 s for each dead name server, and for each search domain."""

SHORT_LOOKUP_TIMEOUT: Final = 6.0
"""Short DNS timeout in seconds. This is enough if only the first name server is down."""

PROMPT_ANSWER: Final = 0.2
"""Seconds in which a healthy name server answers. An outcome is also reused for this long."""

GRACE_PERIOD: Final = 300.0
"""Seconds for which addresses stay in use after the name server has reported that their name does not exist, as
Kubernetes does while a pod is not ready. After that, the addresses may belong to the servers of another cluster."""

POLL: Final = 0.005  # seconds between two checks whether a thread has finished
MAX_NAMES: Final = 1024  # far more than the servers that a process uses; the least recently used name is forgotten


class LookupResult(NamedTuple):
    """What is currently known about a host."""

    ips: tuple[str, ...]
    """Last known IP addresses, IPv4 first; empty if no address is known."""

    problem: str = ""
    """Why the last lookup failed, or that the first lookup is still running; "" after a success."""


class Name:
    """A host name or IP address, with the outcome of its lookups. `look_up` returns it."""

    def __init__(self, host: str) -> None:
        self._host = host
        self.answer = LookupResult((), f"cannot resolve {host}: the name server has not answered yet")
        self.is_first_lookup_pending = True
        """Whether the first lookup has not finished yet."""
        self._began_at = -inf
        self._ended_at = -inf
        """Time at which the last lookup ended; infinite while a lookup is running, and for an IP address."""
        self._nonexistent_since = inf

        with suppress(ValueError):
            ip_address(host)  # an IP address needs no lookup
            self.answer = LookupResult((host,))
            self.is_first_lookup_pending = False
            self._ended_at = inf

    def refresh(self) -> None:
        """Start a lookup, unless one is running or has just ended."""
        now = time.monotonic()
        if now > self._ended_at + PROMPT_ANSWER:
            self._began_at = now
            self._ended_at = inf
            in_daemon_thread(self._run_lookup)

    async def resolve(self, sleep: Callable[[float], Awaitable[object]], max_wait: float = 0.0) -> LookupResult:
        """Return the addresses, after waiting briefly for a running lookup. `sleep` is the event loop's function.

        If no address is known, waits until `max_wait` seconds after the start of the lookup.
        """
        while self._is_worth_waiting(max_wait):
            await sleep(POLL)
        return self.answer

    def resolve_blocking(self, max_wait: float = LOOK_UP_TIMEOUT) -> tuple[str, ...]:
        """Like `resolve`, for threads. Raises `socket.gaierror` if no address is known."""
        while self._is_worth_waiting(max_wait):
            time.sleep(POLL)
        ips, problem = self.answer
        if not ips:
            raise socket.gaierror(problem)
        return ips

    def _is_worth_waiting(self, max_wait: float) -> bool:
        seconds = PROMPT_ANSWER if self.answer.ips else max(max_wait, PROMPT_ANSWER)
        is_running = self._ended_at == inf
        return is_running and time.monotonic() < self._began_at + seconds

    def _run_lookup(self) -> None:
        """Resolve the name, and store the outcome. After a failure, the last known addresses normally stay in use."""
        try:
            found = socket.getaddrinfo(self._host, None, type=socket.SOCK_STREAM)
        except (OSError, ValueError) as error:  # ValueError: the name has characters that DNS does not allow
            if isinstance(error, socket.gaierror) and error.errno == socket.EAI_NONAME:
                self._nonexistent_since = min(self._nonexistent_since, time.monotonic())
            is_grace_period_over = time.monotonic() > self._nonexistent_since + GRACE_PERIOD
            ips = () if is_grace_period_over else self.answer.ips
            self.answer = LookupResult(ips, f"cannot resolve {self._host}: {describe(error)}")
        else:
            unique_ips = {_format_ip(socket_address) for *_, socket_address in found}
            ipv4_first = sorted(unique_ips, key=lambda ip: (":" in ip, ip))
            self.answer = LookupResult(tuple(ipv4_first))
            self._nonexistent_since = inf
        finally:
            ended_at = time.monotonic()  # read first, so that no other thread runs between the two assignments
            self.is_first_lookup_pending = False
            self._ended_at = ended_at


def _format_ip(socket_address: tuple[object, ...]) -> str:
    """Return the IP address in a result of `getaddrinfo`, with its zone if it is a link-local IPv6 address."""
    ip, _port, *ipv6_fields = socket_address
    zone = ipv6_fields[-1] if ipv6_fields else 0
    return f"{ip}%{zone}" if zone else str(ip)


def look_up(host: str) -> Name:
    """Start a lookup of `host` if one is due, and return at once."""
    name = _get_name(host, os.getpid())
    name.refresh()
    return name


@lru_cache(MAX_NAMES)
def _get_name(host: str, _pid: int) -> Name:
    """Return this process's record of `host`. A forked child gets new records, because it inherits no threads."""
    return Name(host)


def connect_blocking(address: Address, timeout: float, max_wait: float = LOOK_UP_TIMEOUT) -> socket.socket:
    """Connect to the first IP address of a host that accepts within `timeout` seconds. Raises `OSError`.

    The lookup does not count towards `timeout`, and may take `max_wait` seconds.
    """
    *preferred, last = look_up(address.host).resolve_blocking(max_wait)
    for ip in preferred:
        with suppress(OSError):
            return socket.create_connection((ip, address.port), timeout)
    return socket.create_connection((last, address.port), timeout)


def is_loopback_alias(host: str, ip: str) -> bool:
    """Return whether `host` looks like the name of a machine, but its address `ip` is only reachable from this machine.

    Debian and Ubuntu give a machine's own name the address 127.0.1.1.

    >>> [is_loopback_alias(host, "127.0.1.1") for host in ("node1", "localhost", "a.localhost", "127.0.1.1")]
    [True, False, False, False]
    """
    return ip_address(ip).is_loopback and host != ip and "localhost" not in host.lower()


def describe(error: BaseException) -> str:
    """Return the text of an error without its errno."""
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    return str(error) or type(error).__name__


def in_daemon_thread[T](function: Callable[[], T]) -> Future[T]:
    """Run a blocking function in a daemon thread, and return a future for its outcome.

    An executor would not do: it refuses work once the main thread has ended, and a call that hangs in it delays the
    shutdown of the event loop and of the process.
    """
    outcome: Future[T] = Future()

    def run() -> None:
        try:
            outcome.set_result(function())
        except Exception as error:  # the caller gets it
            outcome.set_exception(error)

    try:
        threading.Thread(target=run, name="coord look-up", daemon=True).start()
    except RuntimeError:  # no thread can be started, as at the system's limit or the interpreter's end
        run()
    return outcome
