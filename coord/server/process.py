"""Run a server in its own process: tune the process, handle signals, and report to systemd."""

import gc
import linecache
import logging
import os
import signal
import socket

import trio

from coord.platform.descriptors import raise_limit_of_files
from coord.platform.process import return_freed_memory
from coord.server.configuration.settings import Settings
from coord.server.server import serve
from coord_protocol.address import Address

LARGE_BYTES = 512 * 1024
"""Allocations of this size or more are returned to the system when they are freed."""
TRIMMED_BYTES = 16 * 1024 * 1024
"""Free memory at the end of the heap that is kept for the next turn. When the other threshold is set, glibc's default
is 128 KiB, and each turn would request its memory from the system again."""
NOTIFY_PATIENCE = 1.0  # seconds to wait for room in systemd's queue, which may be full while the machine boots

log = logging.getLogger("coord.server")


async def serve_until_signal(settings: Settings) -> None:
    """Run one member until SIGTERM or SIGINT. Must run in the main thread. Raises the same exceptions as `serve`."""
    raise_limit_of_files()  # the usual soft limit of 1,024 is far below `limits.max_connections`
    with trio.open_signal_receiver(signal.SIGHUP) as hangups:
        await serve(settings, _until_signal, hangups=hangups)


async def _until_signal(_: Address) -> None:
    tune_process()
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as received:
        # Not after the election: the start of the first member would wait for the others, and time out.
        _notify(b"READY=1")
        async for which in received:
            log.info("%s: stopping", signal.Signals(which).name)
            _notify(b"STOPPING=1")
            return


def _notify(state: bytes) -> None:
    """Send a state to systemd, if it has started this process (sd_notify(3))."""
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.settimeout(NOTIFY_PATIENCE)
            sock.connect("\0" + address[1:] if address.startswith("@") else address)
            sock.send(state)
    except OSError as error:
        log.warning("cannot notify systemd at NOTIFY_SOCKET = %r: %s; outside of systemd, unset it", address, error)


def tune_process() -> None:
    """Set up the garbage collector and the allocator, after the state is loaded."""
    _tune_collector()
    # After clients that requested much data and did not read it, the server would keep three times as much memory as it
    # uses (measured).
    return_freed_memory(LARGE_BYTES, TRIMMED_BYTES)


def _tune_collector() -> None:
    """Exclude all present objects from garbage collection, and collect new ones less often: requests create no cycles.

    Znodes and log records are not tracked by the collector at all.
    """
    linecache.clearcache()  # the source of the methods that attrs has generated for trio
    gc.collect()
    gc.freeze()
    gc.set_threshold(50_000, 20, 50)
