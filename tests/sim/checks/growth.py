"""Size limits for the log in memory, the log on disk and the snapshot files. They must not grow with a cluster's age.

Checked when the cluster is idle. The limits follow from the profile, with room for an aborted snapshot and for the
entries that were applied while a snapshot was written. A leak exceeds them within one run, because the log of a run is
much longer.
"""

from collections.abc import Sequence

from coord.core.raft.types import BEGINNING, LogId
from coord.server.storage.snapshot_files import SNAPSHOTS_NAME
from coord.server.storage.store import Store
from coord.testing.sim.servers.disk import VirtualFiles
from coord.testing.sim.servers.server import Server
from tests.sim.generator.limits import REQUEST_BYTES, value_of
from tests.sim.generator.swarm import Profile

INTERVALS = 4
"""Maximum log size, as a multiple of the log between two snapshots: two snapshots are kept, a third may be in progress.
"""

SLACK_BYTES = 4096
"""Larger than the largest entry batch of a run without long values or names."""

LONG_REQUESTS = 8
"""Number of requests of the maximum length that a run with long values or names may add to that: two bursts."""

SNAPSHOT_FILES = 4
"""Two snapshots that are kept, one that is being written, one that is being received."""


def surplus(server: Server, profile: Profile, kept: Sequence[LogId]) -> str:
    """Return which limit the server exceeds, or "". `kept`: the snapshots that its disk has confirmed, oldest first.

    A server whose disk was full waits before it takes the next snapshot, and may exceed the limits until then.
    """
    assert server.process is not None, "all members run when the cluster is idle"
    files = server.image.subdirectory(SNAPSHOTS_NAME).names
    if len(files) > SNAPSHOT_FILES:
        return f"member {server.member} keeps the files {sorted(files)}"
    # The next snapshot is taken when the log has grown by the size of the last snapshot.
    interval = max([profile.snapshot_log_bytes, *(len(inode.cached) for inode in files.values())])
    bound = INTERVALS * interval + SLACK_BYTES
    if any(name in profile.workloads for name in ("bulk", "elements")):
        bound += LONG_REQUESTS * value_of(profile.limits, REQUEST_BYTES)
    log = server.process.replica.raft.log
    in_memory = sum(batch.size for batch in log.batches)
    if in_memory > profile.retained_log_bytes + bound:
        return f"member {server.member} keeps {in_memory} bytes of log in memory"
    copy = VirtualFiles(server.image.durable_copy(), "/copy")
    store = Store.open(copy, server.member, profile.hardware.segment_bytes, repairs=True)
    assert not store.damage
    stored = store.stored
    oldest = kept[0] if len(kept) > 1 else BEGINNING  # the whole log replaces a single snapshot that is damaged
    useless = sum(len(batch.data) for batch in stored.batches if batch.last <= oldest.index)
    if useless > profile.hardware.segment_bytes + bound:
        return f"member {server.member} keeps {useless} bytes of log before all snapshots"
    return ""
