"""`coord admin snapshot` on the command line."""

from pathlib import Path

import pytest

from coord.testing.local.ports import free_ports
from tests.cli.commands import Shell
from tests.servers import coord_command, serving

pytestmark = pytest.mark.e2e


@pytest.mark.ci
def test_snapshot_command_writes_snapshot_file(tmp_path: Path) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with serving(coord_command(address, tmp_path), address, tmp_path):
        shell = Shell(address)
        assert shell.coord("put", "--if-absent", "/a", "data").code == 0
        said = shell.coord("admin", "snapshot")
        document = shell.coord("admin", "snapshot", "--json").document
        newest = max((tmp_path / "data" / "snapshots").glob("*.snap"))
        assert newest.stat().st_size == document["bytes"]
    assert said.code == 0
    assert "is on the disk" in said.text
    assert int(newest.stem) == document["zxid"]
