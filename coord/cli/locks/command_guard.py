"""The guard process between `coord lock` and its command. It stops the command even if `coord lock` hangs or dies.

    coord lock ──socket── guard ──parent of── command and its process group

The guard has its own copy of the deadline until which the command may run. So the group is stopped in time even if
`coord lock` is frozen (SIGSTOP, swapped out), and at once if `coord lock` dies (kill -9), because the socket closes. If
the guard dies first, `coord lock` kills the group. On Linux, the kernel also kills the command then.

To stop the group, the guard sends SIGTERM, and SIGKILL `kill_after` seconds later, but no later than SLACK before the
deadline. A command has ended when its whole process group has: background processes that it leaves are stopped too,
because they would run without the lock. Processes that left the group (setsid) or run as another user (sudo) cannot be
stopped.

The group gets the terminal if `coord lock` had it, so that Ctrl-C and keyboard input work as usual. This does not apply
in a pipeline (stdin or stdout is not a terminal), where another process may read it: `coord lock … | less`. Ctrl-Z does
not suspend the group: the lock would be lost meanwhile.

Lines over the socket. To the guard: `run {json}`, `deadline SECONDS`, `signal NUMBER`, `stop`. From it: `started PID`,
`ended EXITCODE ISLATE`. Times are those of `time.monotonic()`, which all processes of a machine share.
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
# These signals are for the command or for `coord lock`, which pass them on.
_IGNORED: Final = (
    *(signal.SIGINT, signal.SIGQUIT, signal.SIGHUP, signal.SIGTERM, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU),
    *(signal.SIGUSR1, signal.SIGUSR2),
)
# Python ignores these from its start.
_IGNORED_BY_PYTHON: Final = (signal.SIGPIPE, signal.SIGXFSZ)


@dataclass(slots=True)
class CommandRun:
    """One execution of the command. `pid` is also its process group id."""

    pid: int
    deadline: float
    kill_after: float
    exit_code: int | None = None
    """None while the command runs. Its process group may exist for longer."""

    kill_at: float | None = None
    """When to send SIGKILL to the group; None before SIGTERM was sent."""

    is_late: bool = False
    """Whether the command was stopped because the lock would expire otherwise."""

    @property
    def last_kill_at(self) -> float:
        return self.deadline - SLACK


class CommandGuard:
    """Serves one `coord lock` until that process has ended."""

    def __init__(self, link: socket.socket, command: Sequence[str], *, is_interactive: bool) -> None:
        """`is_interactive`: the command gets stdin, and the terminal if there is one."""
        self._link = link
        self._command = command
        self._is_interactive = is_interactive
        self._parent_group = os.getpgrp()
        self._received = b""
        self._run: CommandRun | None = None
        self._terminal = _open_terminal() if is_interactive else None
        self._was_ignored: set[signal.Signals] = set()
        """Signals that were already ignored when the guard started, as under nohup. The command ignores them, too."""

    def serve(self) -> None:
        """Run until `coord lock` has ended and no process of the command is left."""
        os.setpgid(0, 0)  # a signal to the group of `coord lock` must not stop the guard
        adopt_orphans()  # to see the command's processes end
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
            assert run is None, "one command at a time"
            self._start(**json.loads(argument))
        elif run is None:
            return  # the command ended before `coord lock` learned of it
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
            os.setpgid(pid, pid)  # as in a shell, parent and child both call it, whichever runs first
        self._run = CommandRun(pid, deadline, kill_after)
        self._send(f"started {pid}")

    def _become_command(self, environment: dict[str, str], guard: int) -> NoReturn:
        try:
            os.setpgid(0, 0)
            die_with_parent()
            if os.getppid() != guard:  # the guard died before that call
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
        """Do what is due at `now`."""
        if run.exit_code is not None and not has_processes(run.pid):
            self._finish(run, run.exit_code)
        elif run.kill_at is not None:
            if now >= min(run.kill_at, run.last_kill_at):
                signal_group(run.pid, signal.SIGKILL)
        elif run.exit_code is not None:
            self._stop(run)  # what the command has left in its group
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
            run.exit_code = code if code >= 0 else 128 - code  # exit code of a shell for a signal

    def _seconds_until_due(self) -> float | None:
        """Seconds until the next action is due; None to wait for an event without a timeout."""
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
    """The foreground process group of the terminal."""
    try:
        return os.tcgetpgrp(terminal)
    except OSError:
        return None


def signal_group(group: int, number: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(group, number)


def has_processes(group: int) -> bool:
    """Whether the process group has any process, including zombies."""
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True
