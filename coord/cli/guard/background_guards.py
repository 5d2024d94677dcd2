"""Guards for commands that may overlap and need no terminal: the client side of `coord.cli.guard.guard_source`."""

import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

import trio

from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.guard.guard_source import GuardRequest
from coord.cli.guard.guarded_command import GuardedCommand
from coord.platform.environment import read_caller_environment

_PROGRAM: Final = "import sys; sys.path[:] = sys.argv[1:]; from coord.cli.guard.guard_source import serve; serve()"


class BackgroundGuards:
    """Starts a guard for each run, at any time."""

    def __init__(self, source: subprocess.Popen[bytes], link: socket.socket) -> None:
        link.setblocking(False)
        self._source = source
        self._link = link
        self._sending = trio.Lock()

    @classmethod
    @contextmanager
    def start_source(cls) -> Iterator[BackgroundGuards]:
        """Start the process that forks the guards, and wait until it is ready. Raises `Failure`."""
        own_end, source_end = socket.socketpair()
        with source_end:
            source = subprocess.Popen(
                [sys.executable, "-P", "-c", _PROGRAM, *sys.path],
                stdin=source_end.fileno(),
                stdout=1,  # if one is closed, pass on its placeholder; otherwise a socket would get the number
                stderr=2,
                env=read_caller_environment(),
                start_new_session=True,
            )
        with source, own_end:
            try:
                if not own_end.recv(1):
                    raise Failure("the process that starts the commands has failed", ExitCode.CANNOT_RUN)
                yield cls(source, own_end)
            finally:
                source.kill()  # a suspended source would not notice that its socket is closed

    async def wait_for_death(self) -> None:
        """Wait until the source was killed. The current runs continue, but no further run can start."""
        await trio.lowlevel.wait_readable(self._link)

    async def start_guard(self, request: GuardRequest) -> GuardedCommand:
        """Start the guard of one run. The caller must call `hang_up`. Raises `GuardDied` and `OSError`."""
        self._source.send_signal(signal.SIGCONT)  # a suspended source would leave the job locked on all machines
        with ExitStack() as on_error:
            async with self._sending:  # a run that waits for its turn has no socket yet, so each run needs only one
                await trio.lowlevel.wait_writable(self._link)
                own_end, guard_end = socket.socketpair()
                on_error.enter_context(own_end)
                with guard_end:
                    socket.send_fds(self._link, [b"."], [guard_end.fileno()])
            guarded = await GuardedCommand.greet_guard(own_end, request)
            on_error.pop_all()
        return guarded
