"""The cores that a server may use."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path


def usable_cores(root: Path = Path("/")) -> int:
    """Return the number of cores that this process's affinity and CPU quotas allow.

    The quotas matter because a container sees all cores of its host, even if it may use only one. `root` is the
    directory that contains `proc` and `sys`.
    """
    return max(1, min([os.process_cpu_count() or 1, *_read_quotas(root)]))


def _read_quotas(root: Path) -> Iterator[int]:
    """Yield the quotas of this process's control group and its parents, in cores (cgroups(7), versions 2 and 1)."""
    groups = root / "sys/fs/cgroup"
    own = Path()
    with suppress(OSError):
        own = Path((root / "proc/self/cgroup").read_text().partition("0::/")[2].strip())

    # Version 2 has the quota and its period in one file per group. Version 1 has a file for each of the two.
    v2_files = [[groups / group / "cpu.max"] for group in (own, *own.parents)]
    v1_files = [groups / "cpu/cpu.cfs_quota_us", groups / "cpu/cpu.cfs_period_us"]
    for names in (*v2_files, v1_files):
        with suppress(OSError, ValueError):  # the group has no such file, or its quota is "max"
            quota, period = (int(word) for name in names for word in name.read_text().split())
            if quota > 0:
                yield quota // period
