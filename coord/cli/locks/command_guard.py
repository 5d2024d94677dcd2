"""The guard process between `coord lock` and its command. It stops the command even if `coord lock` hangs or dies.

    coord lock ──socket── guard ──parent of── command and its process group

The guard has its own copy of the deadline until which the command may run. So it stops the command's process group in
time even if `coord lock` is frozen (SIGSTOP, swapped out). If `coord lock` dies (kill -9), the socket closes, and the
guard stops the group at once. If the guard dies first, `coord lock` kills the group; on Linux, the kernel also kills
the command.

To stop the group, the guard sends SIGTERM, and SIGKILL `kill_after` seconds later, but no later than SLACK before the
deadline.

A command counts as ended when its process group is empty. Background processes that the command leaves behind are
stopped too, because they would run without the lock. Processes that left the group (setsid) or run as another user
(sudo) cannot be stopped.

The group gets the terminal if `coord lock` had it, so that Ctrl-C and keyboard input work as usual. This does not apply
in a pipeline (stdin or stdout is not a terminal), where another process may read the terminal: `coord lock … | less`.
Ctrl-Z does not suspend the group, because the lock would be lost meanwhile.

Each message on the socket is one line. Times are values of `time.monotonic()`, which all processes of a machine share.

    to the guard      run {json}    deadline SECONDS    signal NUMBER    stop
    from the guard    started PID   ended EXITCODE ISLATE
"""

import json
import os
import select
import signal
import socket
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NoReturn

from coord.cli.common.exit_codes import ExitCode
from coord.platform.process import adopt_orphans, die_with_parent

SLACK: Final = 0.2  # seconds between SIGKILL and the deadline, to allow for a busy machine
GRACE_POLL: Final = 0.02  # seconds between checks whether a stopped group is empty
RECEIVE_BYTES: Final = 1 << 16
# The guard ignores these signals. They are meant for the command, or for `coord lock`, which forwards them.
_IGNORED: Final = (
    *(signal.SIGINT, signal.SIGQUIT, signal.SIGHUP, signal.SIGTERM, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU),
    *(signal.SIGUSR1, signal.SIGUSR2),
)
# Python ignores these signals when it starts. The command must get their default actions back.
_IGNORED_BY_PYTHON: Final = (signal.SIGPIPE, signal.SIGXFSZ)


@dataclass(slots=True)
class CommandRun:
    """One execution of the command. `pid` is also its process group id."""

    pid: int
    deadline: float
    """Time until which the lock is certainly held, on the clock of `time.monotonic()`."""

    kill_after: float
    """Seconds between SIGTERM and SIGKILL."""

    exit_code: int | None = None
    """Exit code of the command, or None while it runs. Other processes of its group may outlive it."""

    kill_at: float | None = None
    """Time at which to send SIGKILL to the group; None until SIGTERM has been sent."""

    is_late: bool = False
    """Whether the command was stopped because the lock would expire otherwise."""

    @property
    def last_kill_at(self) -> float:
        """Latest time for SIGKILL at which the group still ends before the deadline."""
        return self.deadline - SLACK


class CommandGuard:
    """Main loop of the guard process. It starts and stops the command for one `coord lock` process."""

    def __init__(self, link: socket.socket, command: Sequence[str], *, is_interactive: bool) -> None:
        """Create the guard. If `is_interactive`, the command gets stdin, and the terminal if there is one."""
        self._link = link
        self._command = command
        self._is_interactive = is_interactive
        self._parent_group = os.getpgrp()
        """Process group of `coord lock`."""
        self._received = b""
        self._run: CommandRun | None = None
        self._terminal = _open_terminal() if is_interactive else None
        self._was_ignored: set[signal.Signals] = set()
        """Signals that were already ignored when the guard started, as under nohup. The command ignores them, too."""

    def serve(self) -> None:
        """Run until `coord lock` has ended and no process of the command is left."""
        os.setpgid(0, 0)  # a signal to the group of `coord lock` must not stop the guard
        adopt_orphans()  # so that the guard can reap the processes that the command leaves behind
        self._was_ignored = {each for each in _IGNORED if signal.signal(each, signal.SIG_IGN) is signal.SIG_IGN}
        wake_receiver, wake_sender = socket.socketpair()
        wake_sender.setblocking(False)
        wake_receiver.setblocking(False)
        signal.set_wakeup_fd(wake_sender.fileno(), warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda number, frame: None)
        sources = [wake_receiver, self._link]
        while self._link in sources or self._run is not None:
            ready, _, _ = select.select(sources, (), (), self._seconds_until_due())
            if wake_receiver in ready:
                wake_receiver.recv(RECEIVE_BYTES)
            if self._link in ready and self._read():
                sources.remove(self._link)
                if self._run is not None:
                    self._stop(self._run)
            self._reap()
            if self._run is not None:
                self._advance(self._run, time.monotonic())

    # Messages from `coord lock`.

    def _read(self) -> bool:
        """Read and carry out messages. Returns True at the end of the stream."""
        try:
            data = self._link.recv(RECEIVE_BYTES)
        except OSError:
            data = b""
        *lines, self._received = (self._received + data).split(b"\n")
        for line in lines:
            word, _, argument = line.decode().partition(" ")
            self._handle_message(word, argument)
        return not data

    def _handle_message(self, word: str, argument: str) -> None:
        run = self._run
        if word == "run":
            assert run is None, "the guard runs only one command at a time"
            self._start(**json.loads(argument))
        elif run is None:
            return  # the command has ended, and `coord lock` sent this message before it knew
        elif word == "deadline":
            run.deadline = float(argument)
        elif word == "signal":
            if int(argument) == signal.SIGCONT:
                self._hand_over_terminal(run.pid)
            signal_group(run.pid, int(argument))
        elif word == "stop":
            self._stop(run)

    def _send(self, line: str) -> None:
        with suppress(OSError):  # `coord lock` has ended; the next read reports that
            self._link.sendall(f"{line}\n".encode())

    # The command.

    def _start(self, *, environment: dict[str, str], deadline: float, kill_after: float) -> None:
        guard = os.getpid()
        pid = os.fork()
        if pid == 0:
            self._become_command(environment, guard)
        with suppress(OSError):
            os.setpgid(pid, pid)  # parent and child both set the group, because either may run first
        self._run = CommandRun(pid, deadline, kill_after)
        self._send(f"started {pid}")

    def _become_command(self, environment: dict[str, str], guard: int) -> NoReturn:
        """In the forked child: enter a new process group, restore the signals, and execute the command."""
        try:
            os.setpgid(0, 0)
            die_with_parent()
            if os.getppid() != guard:  # the guard died before `die_with_parent` took effect
                os._exit(ExitCode.CANNOT_RUN)
            if self._is_interactive:
                self._hand_over_terminal(os.getpid())
            else:
                os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
            signal.set_wakeup_fd(-1)
            for each in (*_IGNORED, *_IGNORED_BY_PYTHON, signal.SIGCHLD):
                signal.signal(each, signal.SIG_IGN if each in self._was_ignored else signal.SIG_DFL)
            os.execvpe(self._command[0], [*self._command], environment)
        except OSError as error:
            is_missing = isinstance(error, FileNotFoundError)
            os.write(2, f"coord: {self._command[0]}: {error.strerror}\n".encode())
            os._exit(ExitCode.NOT_FOUND if is_missing else ExitCode.CANNOT_RUN)

    def _stop(self, run: CommandRun) -> None:
        """Send SIGTERM to the group, and SIGKILL later."""
        if run.kill_at is None:
            run.kill_at = time.monotonic() + run.kill_after
            signal_group(run.pid, signal.SIGTERM)
            signal_group(run.pid, signal.SIGCONT)  # a suspended process cannot handle SIGTERM

    def _advance(self, run: CommandRun, now: float) -> None:
        """Finish, stop or kill the command, whichever is due at `now`."""
        if run.exit_code is not None and not has_processes(run.pid):
            self._finish(run, run.exit_code)
        elif run.kill_at is not None:
            if now >= min(run.kill_at, run.last_kill_at):
                signal_group(run.pid, signal.SIGKILL)
        elif run.exit_code is not None:
            self._stop(run)  # the command has ended, but has left processes in its group
        elif now >= run.last_kill_at - run.kill_after:
            run.is_late = True
            self._stop(run)

    def _finish(self, run: CommandRun, exit_code: int) -> None:
        if self._terminal is not None and _foreground_group(self._terminal) == run.pid:
            with suppress(OSError):
                os.tcsetpgrp(self._terminal, self._parent_group)
        self._run = None
        self._send(f"ended {exit_code} {int(run.is_late)}")

    def _reap(self) -> None:
        """Collect all child processes that have ended, and resume the command if Ctrl-Z has suspended it."""
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED)
            except ChildProcessError:
                return
            if pid == 0:
                return
            run = self._run
            if run is None or pid != run.pid:
                continue  # a process left behind by the command
            if os.WIFSTOPPED(status):
                if os.WSTOPSIG(status) == signal.SIGTSTP:
                    os.write(2, b"coord: not suspended, because the lock would be lost\n")
                    signal_group(run.pid, signal.SIGCONT)
                continue
            code = os.waitstatus_to_exitcode(status)
            run.exit_code = code if code >= 0 else 128 - code  # as in a shell: 128 plus the number of the signal

    def _seconds_until_due(self) -> float | None:
        """Return the seconds until `_advance` must run again, or None if no command runs."""
        run = self._run
        if run is None:
            return None
        if run.kill_at is not None:
            return GRACE_POLL
        return max(0.0, run.last_kill_at - run.kill_after - time.monotonic())

    def _hand_over_terminal(self, group: int) -> None:
        """Give the terminal to `group` if the group of `coord lock` has it."""
        if self._terminal is not None and _foreground_group(self._terminal) == self._parent_group:
            with suppress(OSError):
                os.tcsetpgrp(self._terminal, group)


def _open_terminal() -> int | None:
    if not (os.isatty(0) and os.isatty(1)):
        return None
    try:
        return os.open("/dev/tty", os.O_RDWR | os.O_CLOEXEC)
    except OSError:
        return None


def _foreground_group(terminal: int) -> int | None:
    """Return the foreground process group of the terminal, or None if the terminal does not tell it."""
    try:
        return os.tcgetpgrp(terminal)
    except OSError:
        return None


def signal_group(group: int, number: int) -> None:
    """Send a signal to a process group. Do nothing if the group is empty or belongs to another user."""
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(group, number)


def has_processes(group: int) -> bool:
    """Return whether the process group contains any process, including zombies."""
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True
