"""The guard process between `coord lock` and its command. It stops the command even if `coord lock` hangs or dies.

    coord lock ──socket── guard ──parent of── command and its process group

The guard has its own copy of the deadline until which the command may run, so it stops the command's process group in
time even if `coord lock` is frozen (SIGSTOP, swapped out). If `coord lock` dies (kill -9), the socket closes, and the
guard stops the group at once. If the guard dies first, `coord lock` kills the group; on Linux, the kernel also kills
the command.

To stop the group, the guard sends SIGTERM, and SIGKILL `kill_after` seconds later, but no later than SLACK before the
deadline.

A command counts as ended when its process group is empty. Background processes that the command leaves behind are
stopped too, because they would run without the lock. Processes that left the group (setsid) or run as another user
(sudo) cannot be stopped.

`coord.cli.locks.job_control` describes how the group gets the terminal.

Each message on the socket is one line. Times are values of `time.monotonic()`, which all processes of a machine share.

    to the guard      run {json}    deadline SECONDS    signal NUMBER    suspended NUMBER    stop
    from the guard    started PID   ended EXITCODE LOCKEXPIRING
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
from coord.cli.locks.job_control import SUSPENDING_SIGNALS, JobControl, signal_group
from coord.platform.process import adopt_orphans, die_with_parent

SLACK: Final = 0.2  # seconds between SIGKILL and the deadline, to allow for a busy machine
GRACE_POLL: Final = 0.02  # seconds between checks whether a stopped group is empty
RECEIVE_BYTES: Final = 1 << 16
# The guard ignores these signals. They are meant for the command, or for `coord lock`, which forwards them.
_IGNORED_BY_GUARD: Final = (
    signal.SIGINT,
    signal.SIGQUIT,
    signal.SIGHUP,
    signal.SIGTERM,
    signal.SIGTSTP,
    signal.SIGTTIN,
    signal.SIGTTOU,
    signal.SIGUSR1,
    signal.SIGUSR2,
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

    margin: float
    """Seconds before the deadline at which the group gets SIGTERM."""

    exit_code: int | None = None
    """Exit code of the command, or None while it runs. Other processes of its group may outlive it."""

    kill_at: float | None = None
    """Time at which to send SIGKILL to the group; None until SIGTERM has been sent."""

    was_lock_expiring: bool = False
    """Whether the command was stopped because the lock would expire otherwise."""

    was_signalled: bool = False
    """Whether `coord lock` has passed on a signal other than SIGCONT."""

    sentinel: int | None = None
    """Process id of the idle process in the group; None without a terminal. See `_start_sentinel`."""

    @property
    def last_kill_at(self) -> float:
        """Latest time for SIGKILL at which the group still ends before the deadline."""
        return self.deadline - SLACK


class CommandGuard:
    """Main loop of the guard process. It starts and stops the command for one `coord lock` process."""

    def __init__(self, link: socket.socket, command: Sequence[str], *, is_interactive: bool) -> None:
        """Create the guard. For `is_interactive`, see `GuardedCommand.start_guard`."""
        self._link = link
        self._command = command
        self._is_interactive = is_interactive
        self._received = b""
        self._run: CommandRun | None = None
        self._jobs = JobControl()
        self._was_ignored: set[signal.Signals] = set()
        """Signals that were already ignored when the guard started, as under nohup. The command ignores them, too."""

    def serve(self) -> None:
        """Run until `coord lock` has ended and no process of the command is left."""
        os.setpgid(0, 0)  # a signal to the group of `coord lock` must not stop the guard
        adopt_orphans()  # so that the guard can reap the processes that the command leaves behind
        self._ignore_signals()

        # SIGCHLD wakes up `select` through this socket pair.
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
            if self._link in ready:
                is_link_closed = self._read_messages()
                if is_link_closed:
                    sources.remove(self._link)
                    if self._run is not None:
                        self._stop(self._run)
            self._reap()
            if self._run is not None:
                self._advance(self._run, time.monotonic())

    def _ignore_signals(self) -> None:
        for number in _IGNORED_BY_GUARD:
            previous_handler = signal.signal(number, signal.SIG_IGN)
            if previous_handler is signal.SIG_IGN:
                self._was_ignored.add(number)

    # Messages from `coord lock`.

    def _read_messages(self) -> bool:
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
            number = int(argument)
            signal_group(run.pid, number)
            if number != signal.SIGCONT:
                run.was_signalled = True
                signal_group(run.pid, signal.SIGCONT)  # a suspended process cannot handle the signal
        elif word == "suspended":
            self._jobs.on_suspended(self._jobs.caller, int(argument), time.monotonic())
        elif word == "stop":
            self._stop(run)

    def _send(self, line: str) -> None:
        with suppress(OSError):  # `coord lock` has ended; the next read reports that
            self._link.sendall(f"{line}\n".encode())

    # The command.

    def _start(self, *, environment: dict[str, str], deadline: float, kill_after: float, margin: float) -> None:
        guard = os.getpid()
        pid = os.fork()
        if pid == 0:
            self._become_command(environment, guard)
        with suppress(OSError):
            os.setpgid(pid, pid)  # parent and child both set the group, because either may run first
        sentinel = self._start_sentinel(pid) if self._jobs.has_terminal else None
        self._run = CommandRun(pid, deadline, kill_after, margin, sentinel=sentinel)
        self._send(f"started {pid}")

    def _start_sentinel(self, group: int) -> int:
        """Start an idle process in the command's group, so that the guard notices when the group is suspended.

        The terminal suspends a group by sending it one of the `SUSPENDING_SIGNALS`, but `waitpid` reports only the
        guard's own children. If the command ignores that signal, as timeout(1) does, the command's child would be
        suspended unnoticed. The sentinel is the guard's child and does not ignore the signal, so the guard always finds
        out.

        Returns the sentinel's process id. It needs no cleanup: like any process that the command leaves behind, it ends
        when `_stop` sends SIGTERM to the group.
        """
        guard = os.getpid()
        signals = {*SUSPENDING_SIGNALS, signal.SIGTERM}
        # Block the signals during the fork, or the sentinel would ignore an early one.
        previous_mask = signal.pthread_sigmask(signal.SIG_BLOCK, signals)
        pid = os.fork()
        if pid == 0:
            try:
                self._link.close()
                die_with_parent()
                os.setpgid(0, group)
                for number in signals:
                    signal.signal(number, signal.SIG_DFL)
                signal.pthread_sigmask(signal.SIG_UNBLOCK, signals)
                while os.getppid() == guard:
                    signal.pause()
            finally:
                os._exit(0)

        signal.pthread_sigmask(signal.SIG_SETMASK, previous_mask)
        with suppress(OSError):
            os.setpgid(pid, group)  # the child does the same, because either may run first
        return pid

    def _become_command(self, environment: dict[str, str], guard: int) -> NoReturn:
        """In the forked child: enter a new process group, restore the signals, and execute the command."""
        try:
            os.setpgid(0, 0)
            die_with_parent()
            if os.getppid() != guard:  # the guard died before `die_with_parent` took effect
                os._exit(ExitCode.CANNOT_RUN)
            if self._is_interactive:
                self._jobs.offer_terminal(os.getpid())
            elif not os.isatty(0):
                null_device = os.open(os.devnull, os.O_RDONLY)
                os.dup2(null_device, 0)

            signal.set_wakeup_fd(-1)
            for number in (*_IGNORED_BY_GUARD, *_IGNORED_BY_PYTHON, signal.SIGCHLD):
                signal.signal(number, signal.SIG_IGN if number in self._was_ignored else signal.SIG_DFL)
            os.execvpe(self._command[0], list(self._command), environment)
        except OSError as error:
            is_missing = isinstance(error, FileNotFoundError)
            signal.signal(signal.SIGPIPE, signal.SIG_IGN)  # a closed stderr must not change the exit code
            with suppress(OSError):
                os.write(2, os.fsencode(f"coord: {self._command[0]}: {error.strerror}\n"))
            os._exit(ExitCode.NOT_FOUND if is_missing else ExitCode.CANNOT_RUN)

    def _stop(self, run: CommandRun) -> None:
        """Send SIGTERM to the group, and schedule the SIGKILL that `_advance` sends. Further calls do nothing."""
        if run.kill_at is None:
            run.kill_at = time.monotonic() + run.kill_after
            signal_group(run.pid, signal.SIGTERM)
            signal_group(run.pid, signal.SIGCONT)  # a suspended process cannot handle SIGTERM

    def _advance(self, run: CommandRun, now: float) -> None:
        """Finish, stop or kill the command, whichever is due at `now`."""
        self._jobs.advance(run.pid, now)
        if run.exit_code is not None and not has_processes(run.pid):
            self._finish(run, run.exit_code)
        elif run.kill_at is not None:  # SIGTERM has been sent
            if now >= min(run.kill_at, run.last_kill_at):
                signal_group(run.pid, signal.SIGKILL)
        elif run.exit_code is not None:
            self._stop(run)  # the command has ended, but has left processes in its group
        elif now >= run.deadline - run.margin:  # the lock is about to expire
            run.was_lock_expiring = True
            self._stop(run)

    def _finish(self, run: CommandRun, exit_code: int) -> None:
        """Return the terminal to the caller, and report the command's exit code to `coord lock`."""
        had_terminal = self._jobs.finish(run.pid)
        ended_by_ctrl_c = had_terminal and exit_code == ExitCode.INTERRUPTED and not run.was_signalled
        if ended_by_ctrl_c:
            # Only the command's group got this Ctrl-C. It is also meant for `coord elect`, or for a calling script.
            signal_group(self._jobs.caller, signal.SIGINT)
        self._run = None
        self._send(f"ended {exit_code} {int(run.was_lock_expiring)}")

    def _reap(self) -> None:
        """Collect all child processes that have ended, and note whether the command is suspended."""
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED)
            except ChildProcessError:  # no children are left
                return
            if pid == 0:  # no other child has changed its state
                return

            run = self._run
            if run is None:
                continue
            if os.WIFSTOPPED(status):
                if pid in (run.pid, run.sentinel):
                    self._jobs.on_suspended(run.pid, os.WSTOPSIG(status), time.monotonic())
            elif pid == run.pid:
                code = os.waitstatus_to_exitcode(status)
                run.exit_code = code if code >= 0 else 128 - code  # as in a shell: 128 plus the number of the signal

    def _seconds_until_due(self) -> float | None:
        """Return the seconds until `_advance` must run again, or None if no command runs."""
        run = self._run
        if run is None:
            return None
        if run.kill_at is not None:
            return GRACE_POLL

        due_at = run.deadline - run.margin
        if self._jobs.due_at is not None:
            due_at = min(due_at, self._jobs.due_at)
        return max(0.0, due_at - time.monotonic())


def has_processes(group: int) -> bool:
    """Return whether the process group contains any process, including zombies."""
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    except PermissionError:  # its processes belong to another user
        return True
    return True
