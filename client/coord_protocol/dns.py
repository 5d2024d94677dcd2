"""Host name look-ups for servers, clients and commands. This is the only module of its package that does I/O.

A look-up takes 5 s if the first name server is down, and cannot be cancelled. So it belongs to no connection attempt:

* Each name has at most one look-up at a time, in a daemon thread, which does not delay the exit of the process.
* The process keeps the outcome, also if the caller has stopped waiting for it.
* Each use of a name starts a new look-up, because a server may get a new address. While that look-up is slow or fails,
  the caller gets the last known addresses.

Callers poll for the outcome, which works in the same way on trio, on asyncio and in threads.
"""

from __future__ import annotations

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
from typing import Final, NamedTuple, TypeVar

from coord_protocol.address import Address

T = TypeVar("T")

LOOK_UP_TIMEOUT: Final = 30.0
"""Seconds for the first look-up of a name. glibc waits 5 s for each dead name server, and for each search domain."""

SHORT_LOOKUP_TIMEOUT: Final = 6.0
"""Short DNS timeout in seconds. This is enough if only the first name server is down."""

PROMPT_ANSWER: Final = 0.2
"""Seconds in which a healthy name server answers. An outcome is also reused for this long."""

GRACE_PERIOD: Final = 300.0
"""Seconds for which addresses are still used after the name server has denied that their name exists. Kubernetes does
that while a pod is not ready. Later, the addresses may belong to the servers of another cluster."""

POLL: Final = 0.005  # seconds between two checks whether a thread has finished
MAX_NAMES: Final = 1024  # far more than the servers of a process; the name that was used least recently is forgotten


class Answer(NamedTuple):
    """Current knowledge about a host."""

    ips: tuple[str, ...]
    """Last known IP addresses, IPv4 first; empty if no address is known."""

    problem: str = ""
    """Reason why the last look-up has failed, or that the first look-up is not finished; "" after a success."""


class Name:
    """A host name or IP address, with the outcome of its look-ups. Get it from `look_up`."""

    def __init__(self, host: str) -> None:
        self._host = host
        self.answer = Answer((), f"cannot resolve {host}: the name server has not answered yet")
        self.is_new = True
        """Whether the first look-up has not finished yet."""
        self._began = -inf
        self._ended = -inf
        """Time at which the last look-up ended; infinite while a look-up runs, and for an IP address."""
        self._denied_since = inf
        with suppress(ValueError):
            ip_address(host)
            self.answer, self.is_new, self._ended = Answer((host,)), False, inf

    def refresh(self) -> None:
        """Start a look-up, unless a look-up runs or has just ended."""
        if (now := time.monotonic()) > self._ended + PROMPT_ANSWER:
            self._began, self._ended = now, inf
            in_daemon_thread(self._ask)

    async def resolve(self, sleep: Callable[[float], Awaitable[object]], max_wait: float = 0.0) -> Answer:
        """Return the addresses, after waiting briefly for the running look-up. `sleep`: the loop's function.

        `max_wait`: seconds from the start of the look-up for which to wait if no address is known.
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
        return self._ended == inf and time.monotonic() < self._began + seconds

    def _ask(self) -> None:
        try:
            found = socket.getaddrinfo(self._host, None, type=socket.SOCK_STREAM)
        except (OSError, ValueError) as error:  # ValueError: the name has characters that DNS does not allow
            if isinstance(error, socket.gaierror) and error.errno == socket.EAI_NONAME:
                self._denied_since = min(self._denied_since, time.monotonic())
            ips = () if time.monotonic() > self._denied_since + GRACE_PERIOD else self.answer.ips
            self.answer = Answer(ips, f"cannot resolve {self._host}: {describe(error)}")
        else:
            # The fourth item of an IPv6 address is its zone, which only a link-local address has.
            unique = {f"{ip}%{rest[-1]}" if rest and rest[-1] else str(ip) for *_, (ip, _, *rest) in found}
            self.answer = Answer(tuple(sorted(unique, key=lambda ip: (":" in ip, ip))))
            self._denied_since = inf
        finally:
            self.is_new, self._ended = False, time.monotonic()


def look_up(host: str) -> Name:
    """Start a look-up of `host` if one is due, and return at once."""
    name = _name_of(host, os.getpid())
    name.refresh()
    return name


@lru_cache(MAX_NAMES)
def _name_of(host: str, _pid: int) -> Name:
    """Return this process's record of `host`. A forked child gets new records, because it inherits no threads."""
    return Name(host)


def connect_blocking(address: Address, timeout: float, max_wait: float = LOOK_UP_TIMEOUT) -> socket.socket:
    """Connect to the first IP address of a host that accepts within `timeout` seconds. Raises `OSError`.

    The look-up does not count for `timeout`. It may take `max_wait` seconds.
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
    """Return the text of an error without its number."""
    return (error.strerror if isinstance(error, OSError) else "") or str(error) or type(error).__name__


def in_daemon_thread(function: Callable[[], T]) -> Future[T]:
    """Start a blocking function, and return its future outcome.

    Not an executor: an executor refuses work once the main thread has ended, and a call that hangs in it delays the end
    of the event loop and of the process.
    """
    outcome: Future[T] = Future()

    def run() -> None:
        try:
            outcome.set_result(function())
        except Exception as error:  # the caller gets it
            outcome.set_exception(error)

    try:
        threading.Thread(target=run, name="coord look-up", daemon=True).start()
    except RuntimeError:  # no thread can be started, as in an atexit handler of Python 3.12
        run()
    return outcome
