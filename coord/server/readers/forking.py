"""Starts a reader as a fork of the main process, between two turns.

A fork has the state at once, at an exact index. It shares its memory with the main process until one of the two
processes writes to a page.

The child also inherits what it must not use: descriptors, signal handlers, a running trio, and a log writer whose
thread does not exist in the child. The objects that own these resources must stay alive and untouched, because their
finalizers would close descriptors that the child has reused. So the forking thread never returns, the garbage collector
ignores the inherited objects, and the child ends with `os._exit`.
"""

import gc
import logging
import os
import signal
import threading
from collections.abc import Awaitable, Callable
from typing import Final, NoReturn

import trio

from coord.platform.descriptors import close_all_but
from coord.platform.process import die_first_without_memory, die_with_parent, set_name, stop_preempting
from coord.server.configuration.settings import Settings
from coord.server.logs.log_lines import log_to_stderr
from coord.server.readers.channel import End
from coord.server.readers.reader_process import MainProcessLost
from coord.server.security.kerberos import no_token_checks

log = logging.getLogger("coord.server")

_SIGNALS: Final = {signal.SIGTERM: signal.SIG_DFL, signal.SIGINT: signal.SIG_IGN, signal.SIGHUP: signal.SIG_IGN}
"""A reader's signal handlers. Readers ignore SIGINT and SIGHUP: a terminal also sends these signals to the main
process, which handles them."""


def fork(settings: Settings, number: int, end: End, main: Callable[[], Awaitable[None]]) -> int:
    """Start a process that keeps only the sockets of `end` and runs `main`. Return its process id. Raises `OSError`."""
    parent = os.getpid()
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)  # the child must not run its parent's handlers
    try:
        with no_token_checks():
            pid = os.fork()
        if not pid:
            _run_child(settings, number, parent, end, main)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
    return pid


def _run_child(settings: Settings, number: int, parent: int, end: End, main: Callable[[], Awaitable[None]]) -> NoReturn:
    try:
        gc.freeze()
        die_with_parent()  # a reader that hangs would not notice that its channel is closed
        signal.set_wakeup_fd(-1)
        close_all_but({0, 1, 2, *(sock.fileno() for sock in end)})
        for which, handler in _SIGNALS.items():
            signal.signal(which, handler)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _SIGNALS)
        set_name(f"coord-reader-{number}")
        die_first_without_memory()  # the server survives the loss of a reader, but not of its main process
        stop_preempting()  # the reader then finds more requests per turn, and cannot starve the main process
        logging.root.handlers.clear()
        log_to_stderr(settings.id, settings.log_level, settings.log_format, number)
        if os.getppid() == parent:  # otherwise the main process ended before `die_with_parent`
            # The reader needs a new thread, because the forking thread is inside the main process's `trio.run`.
            thread = threading.Thread(target=_run_loop, args=[main])
            thread.start()
            thread.join()
    finally:
        os._exit(1)


def _run_loop(main: Callable[[], Awaitable[None]]) -> None:
    try:
        trio.run(main)
    except* MainProcessLost:
        pass
    except* Exception:
        log.critical("exiting after an unexpected error; please report this", exc_info=True)
