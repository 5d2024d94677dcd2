"""Features that only some systems have, each with a fallback."""

import os
from typing import BinaryIO


def open_memory_file() -> tuple[BinaryIO, str] | None:
    """Return a new file that is never stored on a disk, and a name for it; None if the system has no such files."""
    create = getattr(os, "memfd_create", None)
    if create is None or not os.path.isdir("/proc/self/fd"):
        return None
    descriptor = create("coord")
    return open(descriptor, "wb"), f"/proc/self/fd/{descriptor}"
