"""Run a server in its own process: tune the process, handle signals, and report to systemd."""

import logging
import os
import signal
import socket

import trio

from coord.server.configuration.settings import Settings
from coord.server.server import RunningServer, serve
from coord.server.tuning import tune_process

NOTIFY_TIMEOUT = 1.0  # seconds to wait for room in systemd's queue, which may be full while the machine boots

log = logging.getLogger("coord.server")


async def serve_until_signal(settings: Settings) -> None:
    """Run one member until SIGTERM or SIGINT. Must run in the main thread. Raises the same exceptions as `serve`."""
    with trio.open_signal_receiver(signal.SIGHUP) as hangups:
        await serve(settings, _until_signal, hangups=hangups)


async def _until_signal(_: RunningServer) -> None:
    """Tell systemd that the server has started, and wait for SIGTERM or SIGINT."""
    tune_process()
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as received:
        # The server reports readiness before any election. Otherwise systemd's start of the first member would wait for
        # the other members, and time out.
        _notify(b"READY=1")
        async for which in received:
            log.info("%s: stopping", signal.Signals(which).name)
            _notify(b"STOPPING=1")
            return


def _notify(state: bytes) -> None:
    """Send a state to systemd, if systemd has started this process (sd_notify(3))."""
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.settimeout(NOTIFY_TIMEOUT)

            # A leading "@" stands for the null byte of an abstract socket address.
            sock.connect("\0" + address[1:] if address.startswith("@") else address)
            sock.send(state)
    except OSError as error:
        log.warning("cannot notify systemd at NOTIFY_SOCKET = %r: %s; outside of systemd, unset it", address, error)
