"""The process of a reader: a fork of its member between two turns.

A fork has the state at once, at an exact index, and shares its memory with the member until one of them writes to a
page. It also inherits what it must not use: descriptors, signal handlers, a running trio, and a log writer whose thread
does not exist in the child. The objects that own these stay alive and untouched, because their finalizers would close
descriptors that have been reused: the forking thread never returns, the collector ignores them, and the process ends
with `os._exit`.
"""

import ctypes
import gc
import logging
import os
import secrets
import signal
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Final, NoReturn

import trio

from coord.replica.readers.reader import Reader, Start
from coord.server.clock import monotonic
from coord.server.event_lines import tell
from coord.server.log_lines import log_to_stderr
from coord.server.readers.channel import End
from coord.server.readers.hubs import MemberHub, MemberLost, ReaderHub
from coord.server.readers.reporter import Reporter
from coord.server.settings import Settings
from coord.tree.machine import Machine

log = logging.getLogger("coord.server")

MAX_UNSENT_BYTES: Final = 1024 * 1024
"""Output for the member above which nothing is read from clients."""

PR_SET_PDEATHSIG: Final = 1  # operations of prctl(2)
PR_SET_NAME: Final = 15

_SIGNALS: Final = {signal.SIGTERM: signal.SIG_DFL, signal.SIGINT: signal.SIG_IGN, signal.SIGHUP: signal.SIG_IGN}
"""A terminal sends the last two to the member as well, which handles them."""

_prctl: Final = ctypes.CDLL(None).prctl


def fork(settings: Settings, number: int, end: End, main: Callable[[], Awaitable[None]]) -> int:
    """Start a process that keeps only the sockets of `end` and runs `main`. Return its id. Raises `OSError`."""
    member = os.getpid()
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)  # the child must not run the member's handlers
    try:
        pid = os.fork()
        if not pid:
            _run_child(settings, number, member, end, main)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
    return pid


def _run_child(settings: Settings, number: int, member: int, end: End, main: Callable[[], Awaitable[None]]) -> NoReturn:
    try:
        gc.freeze()
        _prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))  # also ends a reader that hangs
        signal.set_wakeup_fd(-1)
        _close_all_but({0, 1, 2, *(sock.fileno() for sock in end)})
        for which, handler in _SIGNALS.items():
            signal.signal(which, handler)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
        _prctl(PR_SET_NAME, f"coord-reader-{number}".encode())
        with suppress(OSError):  # when memory is scarce, the member matters more
            Path("/proc/self/oom_score_adj").write_text("1000")
        stop_preempting()
        logging.root.handlers.clear()
        log_to_stderr(settings.id, settings.log_level, settings.log_format, number)
        if os.getppid() == member:
            thread = threading.Thread(target=_run_loop, args=[main])  # this thread is inside the member's `trio.run`
            thread.start()
            thread.join()
    finally:
        os._exit(1)


def stop_preempting() -> None:
    """Let this thread wait for a core when it wakes up, instead of interrupting another process. It then finds more
    requests in each turn. This also ends a real-time policy, with which a busy reader could starve its member."""
    with suppress(OSError):
        os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))


def _close_all_but(kept: set[int]) -> None:
    """Close the inherited descriptors. Their limit is only the last resort: it may have been lowered, and in a
    container it may be a billion, each of which Python closes with a system call if it lacks close_range(2)."""
    try:
        end = max(map(int, os.listdir("/proc/self/fd"))) + 1
    except OSError:
        end = os.sysconf("SC_OPEN_MAX")
    for before, after in pairwise([*sorted(kept), end]):
        os.closerange(before + 1, after)


def _run_loop(main: Callable[[], Awaitable[None]]) -> None:
    try:
        trio.run(main)
    except* MemberLost:
        pass
    except* Exception:
        log.critical("exiting after an unexpected error; please report this", exc_info=True)


async def serve_clients(
    settings: Settings, start: Start, machine: Machine, member: MemberHub, end: End, published: Callable[[], int]
) -> None:
    """Run the turns of a reader until `MemberLost` is raised."""
    reader = Reader(start, machine, monotonic(), published, secrets.token_bytes, tell, time.perf_counter)
    reporter = Reporter(reader)
    hub = ReaderHub(settings.limits, member, end, reporter.receive)
    output = hub.messages.output
    async with trio.open_nursery() as nursery:
        if hub.certificates is not None:
            nursery.start_soon(hub.certificates.keep_up)
        while True:
            take_clients = not reader.is_congested and output.size <= MAX_UNSENT_BYTES
            inputs = await hub.gather(reader.next_deadline(), take_clients)
            replies = reader.turn(inputs, monotonic())
            if reporter.is_due:
                reader.outbox.insert(0, reporter.take_figures(hub).encode())
            if reader.outbox:
                hub.messages.send(b"".join(reader.outbox))
                reader.outbox.clear()
            hub.reply(replies)
