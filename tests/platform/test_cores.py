"""The cores that the process may use, and the number of readers, which does not depend on them."""

import os
from pathlib import Path

import pytest

from coord.cli.servers.serve import settings_of
from coord.platform import cores
from coord.server.configuration.settings import ConfigError


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({}, 64),
        ({"cpu.max": "max 100000"}, 64),
        ({"cpu.max": "50000 100000"}, 1),
        ({"a/cpu.max": "400000 100000", "a/b/cpu.max": "800000 100000"}, 4),
        ({"cpu/cpu.cfs_quota_us": "200000", "cpu/cpu.cfs_period_us": "100000"}, 2),
        ({"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, 64),
    ],
)
def test_quota_limits_the_cores(
    files: dict[str, str], expected: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(64)), raising=False)
    groups = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in {"proc/self/cgroup": "0::/a/b", **groups}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")

    assert cores.usable_cores(tmp_path) == expected


def test_serve_has_no_readers_by_default_on_many_cores(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(64)), raising=False)

    assert [settings_of(None, {"readers": given}).readers for given in (None, 7)] == [0, 7]


@pytest.mark.parametrize("readers", [-1, 1000])
def test_number_of_readers_is_limited(readers: int) -> None:
    with pytest.raises(ConfigError, match="expected 0 to 32 processes"):
        settings_of(None, {"readers": readers})
