"""Tell whether the processes that a successful command has left running are still working.

A *leftover* is such a process together with its descendants. A compressor in `> >(gzip)` must finish, whereas a tunnel
or the `sleep` of a watchdog never does. Their names and files do not tell them apart, so the guard measures them.

    working    computes, waits for a CPU or a disk, has data to pass on, moves data in bulk, writes steadily, or is
               still active after the end of its input
    stirring   may be between two steps of its work: it wakes up, as a server that polls does, or its input has ended
    asleep     does nothing

The leftovers are *idle* when none has worked for MAX_PAUSE. If none has worked since the command's exit, it is enough
that all have been asleep for MAX_SLEEP. They are judged together, because a job may need the tunnel.

A job that pauses for longer looks exactly like a watchdog, and so counts as idle.

Without /proc, the command's process group is one leftover. Where I/O is not reported, the start of a program counts as
a write. A leftover that cannot be measured at all counts as working.
"""

from collections import deque
from collections.abc import Iterable
from math import inf
from typing import Final, NamedTuple

from coord.cli.locks.work import Work, has_processes
from coord.platform.activity import Activity, InputPipe, read_activity, read_group_activity
from coord.platform.process import with_descendants
from coord_protocol.printable import printable

SAMPLE_INTERVAL: Final = 0.1  # seconds
MAX_MEASURING_TIME: Final = 1.0  # seconds for which a slow ps may keep the guard from forwarding a signal
MAX_SLEEP: Final = 2.5  # seconds; outlasts a job's `sleep 2`, and is the delay that a forgotten `sleep` causes
MAX_PAUSE: Final = 5.0  # seconds; outlasts a stalled transfer, and is the delay that a server that polls causes

# A leftover is working if its latest samples, which cover about a second, reach one of these limits.
WINDOW_SAMPLES: Final = 10
MIN_BUSY_SAMPLES: Final = 5  # on a loaded machine, a timer also waits for a CPU, but only briefly
MIN_CPU_SECONDS: Final = 0.1  # an idle JVM, or a loop around `sleep 0.1`, needs about 0.01
MIN_BYTES_WRITTEN: Final = 4096  # a slow download writes nothing until a buffer of this size is full
MIN_BYTES_READ: Final = 16384  # an upload only reads; a monitor that polls a few files stays below this

# A leftover is also working if it has written anything for this long, with pauses of at most MAX_SLEEP.
MIN_WRITING_TIME: Final = 1.5  # seconds; longer than one keepalive of a tunnel

MAX_NAMES: Final = 5  # processes that a message names


class Sample(NamedTuple):
    """What a leftover has done since its previous sample."""

    is_busy: bool
    cpu_seconds: float
    bytes_read: int
    bytes_written: int
    has_written: bool
    """Whether the leftover has written anything or, if its I/O is not known, has started a program."""


Tree = dict[int, Activity]
"""The measurements of a leftover's processes, by process id."""


class Leftover:
    """The recent activity of one process and its descendants."""

    def __init__(self, tree: Tree, now: float) -> None:
        self.tree = tree
        self.stirred_at = now
        self.worked_at = -inf
        self._samples: deque[Sample] = deque(maxlen=WINDOW_SAMPLES)
        # The past is unknown, so an early write counts as the continuation of steady writing.
        self._wrote_at = now
        self._writing_since = -inf

    def record(self, tree: Tree, now: float) -> None:
        """Add the next measurement."""
        sample = _compare(self.tree, tree)
        self._samples.append(sample)

        if sample.has_written:
            if now - self._wrote_at > MAX_SLEEP:
                self._writing_since = now
            self._wrote_at = now
        is_writing_steadily = sample.has_written and now - self._writing_since >= MIN_WRITING_TIME

        # A process that outlives its input may still have that input in memory, or wait for a server to confirm it.
        has_input_ended = any(process.input_pipe is InputPipe.CLOSED for process in tree.values())
        is_active = tree != self.tree or sample.is_busy
        if is_writing_steadily or (has_input_ended and is_active) or self._has_reached_a_limit():
            self.worked_at = now
        if is_active or has_input_ended:
            self.stirred_at = now
        self.tree = tree

    def _has_reached_a_limit(self) -> bool:
        return (
            sum(sample.is_busy for sample in self._samples) >= min(MIN_BUSY_SAMPLES, len(self._samples))
            or sum(sample.cpu_seconds for sample in self._samples) >= MIN_CPU_SECONDS
            or sum(sample.bytes_written for sample in self._samples) >= MIN_BYTES_WRITTEN
            or sum(sample.bytes_read for sample in self._samples) >= MIN_BYTES_READ
        )


def _compare(before: Tree, after: Tree) -> Sample:
    """Return the difference between two measurements. A sum shrinks if a process leaves the tree."""
    cpu_seconds = sum(process.cpu_seconds for process in after.values())
    cpu_seconds -= sum(process.cpu_seconds for process in before.values())
    bytes_written = sum(process.bytes_written for process in after.values())
    bytes_written -= sum(process.bytes_written for process in before.values())

    # Each start of a program reads libraries and settings, so only the reads of an unchanged tree count.
    bytes_read = 0
    if before.keys() == after.keys():
        bytes_read = sum(after[pid].bytes_read - before[pid].bytes_read for pid in after)

    is_busy = any(process.is_busy or process.input_pipe is InputPipe.UNREAD for process in after.values())
    may_have_written = any(not after[pid].is_io_known for pid in after.keys() - before.keys())
    has_written = bytes_written > 0 or may_have_written
    return Sample(is_busy, max(cpu_seconds, 0.0), max(bytes_read, 0), max(bytes_written, 0), has_written)


class Leftovers:
    """All leftovers of one run of the command. `command` is the id of the command's process group."""

    def __init__(self, work: Work, command: int, now: float) -> None:
        self._work = work
        self._command = command
        self._by_root: dict[int, Leftover] = {}
        self._sampled_at = -inf
        self._changed_at = now
        """Latest time at which the command or a leftover has ended, which may give work to another leftover."""
        self._stopped_writers: set[int] = set()
        """Roots that `take_writers` has returned last."""

    def measure(self, now: float, deadline: float) -> None:
        """Take a sample of each leftover, if one is due. Returns no later than at `deadline`."""
        if now < self._sampled_at + SAMPLE_INTERVAL:
            return
        self._sampled_at = now
        trees = self._read_trees(timeout=min(deadline - now, MAX_MEASURING_TIME))

        previous = self._by_root
        self._by_root = {}
        for root, tree in trees.items():
            if root in previous:
                self._by_root[root] = previous.pop(root)
                self._by_root[root].record(tree, now)
            else:
                self._by_root[root] = Leftover(tree, now)
        if previous:
            self._changed_at = now

    def _read_trees(self, timeout: float) -> dict[int, Tree]:
        """Measure the leftovers, and return them by the id of their root, or of their group."""
        roots = self._work.find_attached_roots()
        if roots:
            trees = {root.pid: read_processes(with_descendants(root.pid)) for root in roots}
        elif has_processes(self._command):
            trees = {self._command: read_group_activity(self._command, timeout)}
        else:
            trees = {}
        return {root: tree for root, tree in trees.items() if tree}

    def are_idle(self) -> bool:
        """Return whether the latest sample has found the leftovers idle, or has found none."""
        if self.is_any_working():
            return False
        if not self._by_root:
            return True

        stirred_at = max(self._changed_at, *(leftover.stirred_at for leftover in self._by_root.values()))
        return self._sampled_at >= min(stirred_at + MAX_SLEEP, self._changed_at + MAX_PAUSE)

    def is_any_working(self) -> bool:
        """Return whether a stop would cut off work."""
        if not self._by_root:
            return has_processes(self._command)  # they cannot be measured
        return bool(self.find_working())

    def find_all(self) -> Tree:
        return self._merge_trees(self._by_root)

    def find_working(self) -> Tree:
        """Return the measured processes whose work a stop would cut off."""
        roots = {root for root, leftover in self._by_root.items() if self._sampled_at < leftover.worked_at + MAX_PAUSE}
        if self._stopped_writers & self._by_root.keys():  # the readers are still waiting for the end of their input
            roots |= self._find_readers()
        return self._merge_trees(roots)

    def take_writers(self) -> list[int]:
        """Return the roots that must be stopped first, because other idle leftovers are waiting for input.

        After `exec > >(gzip > log.gz)`, each background process keeps the pipe open. Only when they have ended does
        gzip get the end of its input, and write its file.
        """
        readers = self._find_readers()
        if not readers:
            return []

        self._stopped_writers = self._by_root.keys() - readers
        return sorted(self._stopped_writers)

    def _find_readers(self) -> set[int]:
        readers = set()
        for root, leftover in self._by_root.items():
            if root in leftover.tree and leftover.tree[root].input_pipe is InputPipe.OPEN:
                readers.add(root)
        return readers

    def _merge_trees(self, roots: Iterable[int]) -> Tree:
        return {pid: process for root in sorted(roots) for pid, process in self._by_root[root].tree.items()}


def read_processes(pids: Iterable[int]) -> Tree:
    """Measure those of the processes that /proc shows."""
    return {pid: activity for pid in pids if (activity := read_activity(pid))}


def name_processes(processes: Tree) -> str:
    """Return the names and ids of processes for a message; just "processes" if none could be measured."""
    names = [f"{process.name} (pid {pid})" for pid, process in processes.items()]
    if len(names) > MAX_NAMES:
        names[MAX_NAMES:] = [f"and {len(names) - MAX_NAMES} more"]
    return printable(", ".join(names)) or "processes"
