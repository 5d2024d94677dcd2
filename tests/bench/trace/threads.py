"""Reads what the kernel counts for the threads of a process."""

from contextlib import suppress
from pathlib import Path
from typing import NamedTuple


class ThreadStatistics(NamedTuple):
    """Totals of the threads of a process since its start."""

    wake_ups: int
    preemptions: int
    other_threads_ns: int
    """CPU time outside of the main thread."""


def thread_statistics(pid: int) -> ThreadStatistics:
    """Return the totals of a process's threads; zeros if the kernel does not tell."""
    wake_ups = preemptions = other_threads_ns = 0
    with suppress(OSError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):  # the thread has ended
                status = dict(line.partition(":")[::2] for line in (thread / "status").read_text().splitlines())
                wake_ups += int(status.get("voluntary_ctxt_switches", 0))
                preemptions += int(status.get("nonvoluntary_ctxt_switches", 0))
                if thread.name != str(pid):
                    other_threads_ns += int((thread / "schedstat").read_text().split()[0])
    return ThreadStatistics(wake_ups, preemptions, other_threads_ns)
