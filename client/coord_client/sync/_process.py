"""The portal of each process: its start, forks, and the interpreter's exit.

A process's portal starts on first use, and stops at the interpreter's exit. It closes all clients after the last
non-daemon thread has ended, and after the atexit handlers that were registered after the import have run.

A forked child has a copy of its parent's memory and shares its sockets, but lacks the thread that runs the loop. The
child therefore never touches the parent's portal or its file descriptors: all calls raise `RuntimeError`, and the next
`connect` in the child starts a new portal. A child is recognized by its process id, because uWSGI forks without calling
Python's hooks.
"""

import atexit
import multiprocessing
import os
import sys
import threading
from dataclasses import dataclass, field
from functools import partial

from coord_client._runtime.platform import call_in_forked_children
from coord_client.sync._exit import STOP_TIMEOUT, close_scopes, compute_stop_timeout, finish_work
from coord_client.sync._loop import AsyncioLoop
from coord_client.sync._portal import STOPPED, Portal


@dataclass(slots=True)
class _Process:
    """The portal of one process."""

    starting: threading.RLock = field(default_factory=threading.RLock)
    """Reentrant, because a signal handler may also connect. A child cannot use its parent's lock, which may be held."""
    portal: Portal | None = None
    loop: AsyncioLoop = field(init=False)


_processes: dict[int, _Process] = {}
"""This process and its ancestors, by process id. Garbage collecting an ancestor's portal would close its sockets."""


def _this_process() -> _Process:
    return _processes.setdefault(os.getpid(), _Process())


def get_portal() -> Portal:
    """Return the portal of this process, and start it if necessary."""
    process = _this_process()
    with process.starting:
        if process.portal is None or process.portal.death_message is not None:
            return _start_portal(process)
        return process.portal


def _start_portal(process: _Process) -> Portal:
    if sys.is_finalizing():  # a new thread would never run
        raise RuntimeError(STOPPED)

    # A forked child may still be inside its parent's blocks, which the new portal must ignore.
    earlier_portals = [known.portal for known in _processes.values() if known.portal is not None]
    inherited = [grant for earlier in earlier_portals for grant in earlier.blocks]

    def on_loop_died(cause: BaseException) -> None:
        portal.on_loop_died(cause)

    process.loop = AsyncioLoop(on_loop_died)
    portal = Portal(process.loop, inherited)
    process.portal = portal

    # A process that `multiprocessing` has forked does not run our atexit handler.
    multiprocessing_util = sys.modules.get("multiprocessing.util")
    if multiprocessing_util is not None:
        multiprocessing_util.Finalize(None, _stop_forked_process, exitpriority=0)
    return portal


def _stop_forked_process() -> None:
    """In a process that `multiprocessing` has forked, stop the portal.

    Such a process runs the finalizers of `multiprocessing` instead of its parent's exit handlers, after its non-daemon
    threads have ended.
    """
    if multiprocessing.parent_process() is not None and multiprocessing.get_start_method() != "spawn":
        _stop()


def _stop() -> None:
    """Close all clients, and stop the portal if it runs."""
    process = _this_process()
    if process.portal is not None and process.portal.is_usable:
        try:
            finish_work(process.portal)
        except KeyboardInterrupt:
            process.portal.post(process.portal.abort_stops)

    with process.starting:
        portal = process.portal
        if portal is not None and portal.is_usable:
            portal.stop()
            timeout = compute_stop_timeout(portal) + STOP_TIMEOUT
            process.loop.stop(partial(close_scopes, portal, threading.current_thread()), timeout)


def _after_fork_in_child() -> None:
    """If this process has reused the id of an ancestor that has exited, move the ancestor's portal to another key."""
    ancestor = _processes.pop(os.getpid(), None)
    if ancestor is not None:
        _processes[-id(ancestor)] = ancestor


call_in_forked_children(_after_fork_in_child)
# Exit handlers run in reverse order, so each handler that the application registers after this import can use clients.
atexit.register(_stop)
