"""Job control for a command under a lock, which the guard process does in place of the user's shell.

The command has its own process group, so that the guard can stop all of its processes. But only one group, the
foreground group, may read the terminal. The kernel suspends any other group that tries it (SIGTTIN, SIGTTOU). The guard
therefore passes the terminal back and forth between the command's group and the caller's group, which contains
`coord lock` and the rest of its pipeline.

    a group is suspended, and the other group has the terminal  the suspended group gets the terminal, and is resumed
    a group is suspended, and the job is in the background      a message; the group is resumed after `fg`
    Ctrl-Z                                                      a message; the group is resumed at once
"""

import os
import select
import signal
import stat
from contextlib import suppress
from typing import Final

# Seconds from a suspension to the reaction, and between checks for `fg`. ssh and sudo catch the signal, restore the
# terminal, and then suspend themselves. An earlier SIGCONT would be lost.
RESUME_DELAY: Final = 0.1
SUSPENDING_SIGNALS: Final = (signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU)


class JobControl:
    """Passes the controlling terminal, if there is one, between the caller's group and the command's group."""

    def __init__(self) -> None:
        """Call this while the process is still in the caller's group."""
        self.caller = os.getpgrp()
        self.due_at: float | None = None
        """Time at which `advance` has work; None while no group is suspended."""
        self._suspended: dict[int, int] = {}
        """Signal that has suspended each group."""
        self._has_told_to_use_fg = False
        self._terminal: int | None = None
        with suppress(OSError):
            self._terminal = os.open("/dev/tty", os.O_RDWR | os.O_NONBLOCK)

    @property
    def has_terminal(self) -> bool:
        return self._terminal is not None

    def offer_terminal(self, command: int) -> None:
        """Give the terminal to a command that starts, unless another process of a pipeline may be using it."""
        with suppress(OSError):  # a stream is closed
            if not os.isatty(0):
                return
            writes_to_pipe = any(stat.S_ISFIFO(os.fstat(output).st_mode) for output in (1, 2))
            if not writes_to_pipe:
                self._pass_terminal(self.caller, command)

    def on_suspended(self, group: int, number: int, now: float) -> None:
        """Note that the signal `number` has suspended processes of `group`."""
        self._suspended[group] = number
        if self.due_at is None:
            self.due_at = now + RESUME_DELAY

    def advance(self, command: int, now: float) -> None:
        """Resume the suspended groups that can continue, and tell the user about the others."""
        if self.due_at is None or now < self.due_at:
            return

        suspended = self._suspended
        self._suspended = {}
        self.due_at = None
        for group, number in suspended.items():
            other_group = command if group == self.caller else self.caller
            if number == signal.SIGSTOP:
                self.tell(f"the command is suspended and still holds the lock; resume it with `kill -CONT -{group}`")
            elif number == signal.SIGTSTP:  # Ctrl-Z
                self.tell("not suspended, because the lock would be lost")
                signal_group(group, signal.SIGCONT)
            elif self._pass_terminal(other_group, group):  # SIGTTIN or SIGTTOU: the group needs the terminal
                self._has_told_to_use_fg = False
                signal_group(group, signal.SIGCONT)
            else:
                # Neither group has the terminal, so the job is in the background.
                if not self._has_told_to_use_fg:
                    self.tell("the command waits for the terminal and still holds the lock; resume it with `fg`")
                self._has_told_to_use_fg = True
                # Check again later: the shell thinks that the job is running, so `fg` sends no SIGCONT.
                self.on_suspended(group, number, now)

    def return_terminal(self, command: int) -> None:
        """Give the terminal back to the caller, if the command's group has it."""
        self._pass_terminal(command, self.caller)

    def finish(self, command: int) -> bool:
        """Return the terminal to the caller after the command has ended. Returns whether the command had it."""
        had_terminal = self._get_foreground_group() == command
        self.return_terminal(command)
        if self.caller in self._suspended:
            signal_group(self.caller, signal.SIGCONT)

        self._suspended = {}
        self.due_at = None
        self._has_told_to_use_fg = False
        return had_terminal

    def _get_foreground_group(self) -> int | None:
        if self._terminal is None:
            return None
        try:
            return os.tcgetpgrp(self._terminal)
        except OSError:
            return None

    def _pass_terminal(self, owner: int, receiver: int) -> bool:
        """Give the terminal to `receiver` if `owner` has it. Returns whether `receiver` has it now."""
        if self._terminal is not None and self._get_foreground_group() == owner:
            with suppress(OSError):
                os.tcsetpgrp(self._terminal, receiver)
        return self._get_foreground_group() == receiver

    def tell(self, text: str) -> None:
        """Write a message to stderr and to the terminal. A blocked stream is skipped, as the guard must never wait."""
        outputs = [2]
        if self._terminal is not None and not os.isatty(2):
            outputs.append(self._terminal)

        _, writable, _ = select.select([], outputs, [], 0)
        for output in writable:
            with suppress(OSError):
                os.write(output, f"coord: {text}\n".encode())


def signal_group(group: int, number: int) -> None:
    """Send a signal to a process group. Do nothing if the group is empty or belongs to another user."""
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(group, number)
