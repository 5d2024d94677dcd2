"""Settings of the garbage collector and the memory allocator for a process that runs only a server."""

import gc

from coord.platform.process import return_freed_memory

LARGE_BYTES = 512 * 1024
"""Allocations of this size or more are returned to the system when they are freed."""

TRIMMED_BYTES = 16 * 1024 * 1024
"""Free memory at the end of the heap that is kept for the next turn. Once the threshold for large allocations is set,
glibc keeps only 128 KiB by default, and each turn would request its memory from the system again."""


def tune_process() -> None:
    """Set up the garbage collector and the allocator. Call this function after the state is loaded."""
    _tune_collector()
    # Without this setting, a server keeps three times as much memory as it uses after clients have requested much data
    # and have not read it (measured).
    return_freed_memory(LARGE_BYTES, TRIMMED_BYTES)


def _tune_collector() -> None:
    """Exclude all existing objects from garbage collection, and collect new objects less often.

    Requests create no reference cycles, and the collector does not track log records, znodes and the tree's
    dictionaries at all (`coord.core.state.untracked`).
    """
    gc.unfreeze()  # after a restart within the process, the previous server and its tree are frozen garbage
    gc.collect()
    gc.freeze()
    gc.set_threshold(50_000, 20, 50)
