"""The image's server beside a volume at another image's mount point. Private mounts stand in for the container."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.packaging.namespaces import machine
from tests.packaging.processes import IMAGE_SETTINGS, finished

pytestmark = [pytest.mark.e2e, pytest.mark.ci, pytest.mark.needs("namespaces")]

CONFLUENT = "/var/lib/zookeeper/data"


def run_in_container(root: Path, volume: str, script: str) -> subprocess.CompletedProcess[str]:
    """Run a script in /data of a new root, which has this machine's programs and an empty volume at `volume`."""
    needed = ["/usr", "/bin", "/lib", "/lib64", "/etc", "/dev", "/proc", sys.prefix, sys.base_prefix]
    needed.append(str(Path(__file__).parents[2]))
    binds = [
        f'mkdir -p ".{path}"; mount --rbind "{path}" ".{path}"' for path in sorted(set(needed)) if Path(path).exists()
    ]
    setup = f"""mount -t tmpfs none "{root}"; cd "{root}"; {"; ".join(binds)}
        mkdir -p data home tmp volume .{volume}; mount --bind volume .{volume}"""
    with machine(setup) as prefix:
        command = [*prefix, "unshare", f"--root={root}", "--wd=/data", "sh", "-ec", script]
        return finished(command, {"TMPDIR": "/tmp", "SETTINGS": IMAGE_SETTINGS})


@pytest.mark.parametrize("volume", [CONFLUENT, "/bitnami/zookeeper", "/opt/zookeeper-3.4.13/data", "/var/lib/coord"])
def test_image_founds_no_cluster_beside_a_misplaced_volume(tmp_path: Path, volume: str) -> None:
    result = run_in_container(tmp_path, volume, 'timeout 20 coord serve --config "$SETTINGS" || ls -A')

    assert f"mounted at {volume}," in result.stderr
    assert result.stdout == ""


@pytest.mark.parametrize(
    ("volume", "script"),
    [
        ("/datalog", "coord serve --check"),
        (CONFLUENT, "cd /home; coord serve --check"),
        (CONFLUENT, f"coord serve --check --data {CONFLUENT}"),
        (
            CONFLUENT,
            "coord serve --data /data/coord-data & coord ls / --timeout 30; kill $!; wait; coord serve --check",
        ),
    ],
)
def test_other_volumes_and_chosen_or_used_directories_are_accepted(tmp_path: Path, volume: str, script: str) -> None:
    result = run_in_container(tmp_path, volume, script)

    assert result.returncode == 0, result.stderr
