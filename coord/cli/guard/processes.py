"""The processes that must end before a lock is released: the command and all its descendants, usually except daemons.

A daemon has left the Unix session (setsid) and lost its parent. A process that still had its parent when the guard sent
a signal is no daemon, because that signal may have ended the parent.

The guard adopts every process that loses its parent, so each child of the guard is the root of either a daemon or a
part of the work. The child's session tells which. In this module, "session" always means a Unix session.

On a system that does not report children, such as macOS, the work is only the command's process group.
"""

import os
import signal
from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from coord.cli.guard.terminal import signal_group
from coord.platform.process import children_of, read_group_names, read_name, signal_all, with_descendants
from coord_protocol.printable import printable

ENDING_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
"""Signals that ask a program to end. They end the wait for a lock, and make `coord elect` resign."""
MAX_NAMES: Final = 5  # processes that a message names


class Process(NamedTuple):
    pid: int
    group: int
    session: int


class Work:
    """The processes of one run of the command. `guard` and `command` are process ids; the command leads its group."""

    def __init__(self, guard: int, command: int) -> None:
        self._guard = guard
        self._command = command
        self._work_sessions = {process.session for process in _read_processes([guard])}
        """Sessions that are known to be work. An orphan in any other session is a daemon."""
        self._terminated_groups: set[int] = set()
        """Groups that have had the SIGTERM of the latest request to stop."""
        self.includes_daemons = False
        """Whether the daemons must end too, because the command will start them again."""
        self.is_stopping = False
        """Whether the work has been sent SIGTERM or SIGKILL."""

    def is_running(self) -> bool:
        return has_processes(self._command) or bool(self._find_roots())

    def forward(self, number: int) -> None:
        """Send a signal to the command's group. SIGTERM is a new request to stop: see `terminate`."""
        if number == signal.SIGTERM:
            self._terminated_groups.clear()
            self.terminate()
            return

        if number in ENDING_SIGNALS:
            self._note_work_sessions(self._find_roots())
        _signal_and_resume(self._command, number)

    def terminate(self) -> None:
        """Send SIGTERM to the command's group and to the groups without a parent, unless they have already had it.

        A living parent may forward the signal, and many tools abort their cleanup at a second one. Call this again
        until the work has ended, because more groups lose their parents.
        """
        self.is_stopping = True
        roots = self._find_roots()
        groups = {self._command}
        for root in roots:
            # The parent of a group is the parent of its leader, whose process id is the group's id.
            has_leader = bool(_read_processes([root.group]))
            if root.pid == root.group or not has_leader:
                groups.add(root.group)

        new_groups = groups - self._terminated_groups
        if new_groups:
            # A group that has had its signal is cleaning up, and may be starting a daemon.
            self._note_work_sessions(root for root in roots if root.group not in self._terminated_groups)
        for group in new_groups:
            _signal_and_resume(group, signal.SIGTERM)
        self._terminated_groups |= new_groups

    def kill_orphaned_sleeps(self, *, only_if_alone: bool) -> None:
        """Kill each sleep(1) whose shell has ended, except daemons. `only_if_alone`: not while other work is left."""
        roots = [root.pid for root in self._find_attached_roots()]
        sleeps = [pid for pid in roots if is_sleep(pid, read_name(pid))]
        if sleeps == roots or not only_if_alone:
            signal_all(sleeps, signal.SIGKILL)

    def kill(self) -> None:
        """Send SIGKILL to all groups, including those that the work creates meanwhile."""
        self.is_stopping = True
        # Suspend each group as soon as it is found, so that it neither works nor creates groups during the search.
        suspended: set[int] = set()
        new_groups = {self._command}
        while new_groups:
            for group in new_groups:
                signal_group(group, signal.SIGSTOP)
            suspended |= new_groups
            new_groups = {process.group for process in _read_trees(self._find_roots())} - suspended

        self._note_work_sessions(self._find_roots())
        for group in suspended:
            signal_group(group, signal.SIGKILL)

    def _note_work_sessions(self, roots: Iterable[Process]) -> None:
        """Prepare for a signal that may end a parent. Its child in another session must not become a daemon.

        Do not suspend work that may continue: `su` and `runuser` suspend themselves when they see a suspended child.
        """
        self._work_sessions |= {process.session for process in _read_trees(roots)}

    def _find_roots(self) -> list[Process]:
        """Return the guard's children that belong to the work."""
        if self.includes_daemons:
            return _read_processes(children_of(self._guard))
        return self._find_attached_roots()

    def _find_attached_roots(self) -> list[Process]:
        """Return the guard's children that are not daemons: the command, and the other orphans."""
        return [child for child in _read_processes(children_of(self._guard)) if child.session in self._work_sessions]

    def read_names(self, timeout: float) -> dict[int, str]:
        """Return the names of the work's processes by id; none if the system does not tell within `timeout` seconds."""
        names = {process.pid: name for process in _read_trees(self._find_roots()) if (name := read_name(process.pid))}
        return names or read_group_names(self._command, timeout)

    def has_attached_processes(self) -> bool:
        return has_processes(self._command) or bool(self._find_attached_roots())

    def has_daemons(self) -> bool:
        return any(child.session not in self._work_sessions for child in _read_processes(children_of(self._guard)))


def is_sleep(pid: int, name: str) -> bool:
    return name == "sleep" and not children_of(pid)


def describe_processes(names: dict[int, str]) -> str:
    """Return the names and ids of processes for a message; just "processes" if none is known."""
    parts = [f"{name} (pid {pid})" for pid, name in names.items()]
    if len(parts) > MAX_NAMES:
        parts[MAX_NAMES:] = [f"and {len(parts) - MAX_NAMES} more"]
    return printable(", ".join(parts)) or "processes"


def _read_trees(roots: Iterable[Process]) -> list[Process]:
    """Return these processes and all their descendants."""
    return _read_processes(pid for root in roots for pid in with_descendants(root.pid))


def _read_processes(pids: Iterable[int]) -> list[Process]:
    """Return the processes with these ids that still exist, including zombies."""
    processes = []
    for pid in pids:
        with suppress(OSError):
            processes.append(Process(pid, os.getpgid(pid), os.getsid(pid)))
    return processes


def _signal_and_resume(group: int, number: int) -> None:
    signal_group(group, number)
    if number != signal.SIGCONT:
        signal_group(group, signal.SIGCONT)  # a suspended process cannot handle the signal


def has_processes(group: int) -> bool:
    """Return whether the process group contains any process, including zombies."""
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    except PermissionError:  # its processes belong to another user
        return True
    return True
