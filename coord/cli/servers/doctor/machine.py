"""Checks of the local machine by `coord doctor`: cores, limits, and the directory for a server's data."""

import os
import shlex
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from coord.cli.servers.doctor.findings import Finding, bad, ok, unknown, warn
from coord.platform.cores import usable_cores
from coord.platform.descriptors import max_file_descriptors
from coord.platform.files import find_file_system, lacks_inodes, reserve, sync_data

# Each client connection takes one descriptor, so the usual limit of 1024 is reached early.
FEW_DESCRIPTORS: Final = 4096
GIB: Final = 1 << 30
LOW_SPACE: Final = GIB  # room for several log segments, but not for long
LOW_SPACE_SHARE: Final = 0.1

WRITE_BYTES: Final = 4096
WRITES: Final = 400
MEASURE_SECONDS: Final = 2.0
# Each client write waits until a majority has synced it, so a slower median is worth a warning.
SLOW_SYNC_MS: Final = 10.0
STALLED_SYNC_MS: Final = 100.0  # two heartbeats; followers may consider a leader dead while it syncs for this long
VOLATILE_FILE_SYSTEMS: Final = {"tmpfs", "ramfs"}
NETWORK_FILE_SYSTEMS: Final = {"nfs", "nfs4", "cifs", "smb3", "9p", "fuse.sshfs", "glusterfs", "ceph"}


def check_machine() -> Iterator[Finding]:
    """Check the number of cores and the limit of open files."""
    cores = usable_cores()
    if cores < 2:
        yield warn(
            "processors",
            "only one core: the server shares it with its disk I/O and with other programs",
            "give the server two cores, or expect elections when the machine is busy",
        )
    else:
        yield ok("processors", f"{cores}")
    yield _check_descriptors(max_file_descriptors())


def _check_descriptors(limit: int) -> Finding:
    if limit < 0:
        return ok("open files", "no limit")
    if limit < FEW_DESCRIPTORS:
        return warn(
            "open files",
            f"{limit} for a process started from here, and each client of a server takes one",
            "raise it for the server: `ulimit -n 65536`, or LimitNOFILE=65536 in its systemd unit",
        )
    return ok("open files", f"up to {limit:,}")


def check_data(directory: Path) -> Iterator[Finding]:
    """Check the data directory, or the nearest existing parent if it does not exist yet."""
    existing = directory.absolute()
    while not existing.exists() and existing != existing.parent:
        existing = existing.parent

    if not existing.is_dir():
        yield bad("data", f"{existing} is not a directory", "name a directory of its own for `data`")
        return
    if os.statvfs(existing).f_flag & os.ST_RDONLY:
        yield bad("data", f"{existing} is on a read-only file system", "mount it for writing, or move `data`")
        return
    if not os.access(existing, os.W_OK | os.X_OK):
        remedy = f"make the server's user its owner: chown USER {shlex.quote(str(existing))}"
        yield bad("data", f"{existing} cannot be written to", remedy)
        return

    if existing == directory.absolute():
        yield ok("data", f"{directory} can be written to")
    else:
        yield ok("data", f"{directory} can be made")
    yield _check_filesystem(existing)
    yield _check_space(existing)
    yield _check_disk(existing)


def _check_filesystem(directory: Path) -> Finding:
    kind = find_file_system(directory)
    if kind is None:
        return unknown("file system", "unknown on this system")
    if kind in VOLATILE_FILE_SYSTEMS:
        return warn(
            "file system",
            f"{kind}: data is lost when the machine restarts, but a member must not forget its vote",
            "put `data` on a disk, unless this is a test",
        )
    if kind in NETWORK_FILE_SYSTEMS:
        return warn(
            "file system",
            f"{kind}: each write waits for the network, and file locks may not work",
            "put `data` on a local disk",
        )
    return ok("file system", kind)


def _check_space(directory: Path) -> Finding:
    space = os.statvfs(directory)
    free_bytes = space.f_bavail * space.f_frsize
    total_bytes = max(space.f_blocks * space.f_frsize, 1)

    message = f"{free_bytes / GIB:,.1f} GiB free of {total_bytes / GIB:,.1f}"
    if lacks_inodes(directory):
        remedy = "a lack of inodes stops writes: delete files of other programs, or move `data`"
        return bad("disk space", f"no free inode; {message}", remedy)
    remedy = "a full disk stops writes: free some space, or move `data`"
    if free_bytes < LOW_SPACE:
        return bad("disk space", message, remedy)
    if free_bytes < total_bytes * LOW_SPACE_SHARE:
        return warn("disk space", message, remedy)
    return ok("disk space", message)


def _check_disk(directory: Path) -> Finding:
    try:
        durations_ms = sorted(_measure_syncs(directory))
    except OSError as error:
        return bad(
            "disk",
            f"{directory}: {error.strerror}",
            "a server could not write its log there: repair the disk, or move `data`",
        )

    last = len(durations_ms) - 1
    p50 = durations_ms[last // 2]
    p99 = durations_ms[last * 99 // 100]  # rounding down leaves out the slowest sync, which may be an outlier
    return evaluate_syncs(f"{len(durations_ms)} syncs of 4 KiB in {directory}", p50, p99)


def evaluate_syncs(what: str, p50: float, p99: float) -> Finding:
    """Evaluate the latency of disk syncs. `what` describes the syncs; `p50` and `p99` are in milliseconds."""
    message = f"{what}: median {p50:.2f} ms, 99th percentile {p99:.2f} ms"
    if p99 >= STALLED_SYNC_MS:
        return bad(
            "disk",
            f"{message}: a sync of this length on the leader can cause an election",
            "give the log a disk of its own, or raise timing.election on all members",
        )
    return evaluate_median_sync("disk", message, p50)


def evaluate_median_sync(check: str, message: str, p50: float) -> Finding:
    """Evaluate the median latency of disk syncs, in milliseconds. `message` describes the measurement."""
    if p50 >= SLOW_SYNC_MS:
        return warn(
            check,
            f"{message}; each write waits for the disks of a majority",
            "an SSD with power-loss protection takes 0.1 ms; see which other programs write to this disk",
        )
    return ok(check, message)


def _measure_syncs(directory: Path) -> list[float]:
    """Measure up to `WRITES` syncs in the directory, and return their durations in milliseconds.

    Like a server's log, this appends to a file whose space was reserved.
    """
    durations_ms = []
    with tempfile.NamedTemporaryFile(dir=directory, prefix=".coord-doctor-") as file:
        reserve(file.fileno(), WRITES * WRITE_BYTES)
        sync_data(file.fileno())

        block = os.urandom(WRITE_BYTES)
        deadline = time.monotonic() + MEASURE_SECONDS
        for position in range(WRITES):
            os.pwrite(file.fileno(), block, position * WRITE_BYTES)
            begin = time.perf_counter()
            sync_data(file.fileno())
            durations_ms.append((time.perf_counter() - begin) * 1000)
            if time.monotonic() > deadline:
                break
    return durations_ms
