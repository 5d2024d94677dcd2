"""`coord verify` and `coord restore`: damaged data is found, and a single server can go on without it."""

from pathlib import Path

import pytest

from coord.testing.local.ports import free_ports
from coord_client.sync import HistoryCompacted, connect
from tests.cli.commands import Shell
from tests.servers import coord_command, serving

pytestmark = [pytest.mark.e2e, pytest.mark.ci]


def next_token(address: str) -> int:
    with connect(address) as client, client.lock("/lock", timeout=30) as held:
        return held.token


def test_single_server_continues_with_higher_tokens_after_damage(tmp_path: Path) -> None:
    data = tmp_path / "data"
    address = f"127.0.0.1:{free_ports(1)[0]}"
    shell = Shell(address)
    serve = coord_command(address, tmp_path)
    with serving(serve, address, tmp_path):
        for name in ("/a", "/b", "/c", "/d"):
            assert shell.coord("put", "--if-absent", name, name[1] * 2000).code == 0
        lost_token = next_token(address)
    assert "intact, cluster " in shell.ask("verify", str(data)).text

    wal = data / "0000000001.wal"
    content = bytearray(wal.read_bytes())
    content[content.index(b"c" * 2000) + 7] ^= 1
    wal.write_bytes(content)
    damaged = shell.ask("verify", str(data))
    assert damaged.code == 1
    assert f"{wal}, offset" in damaged.text
    refused = shell.coord(*serve[3:])
    assert f"`coord restore {data} " in refused.stderr
    old_data = data.rename(tmp_path / "damaged")
    assert shell.ask("restore", str(old_data), "--data", str(data), "--yes").code == 0

    with serving(serve, address, tmp_path):
        assert next_token(address) > lost_token
        assert shell.coord("get", "/b").text == "b" * 2000
        assert shell.coord("get", "/c").code == 1
        # A watch must not resume, because its client may have seen a lost write.
        with connect(address) as client, pytest.raises(HistoryCompacted), client.watch("/b", after=lost_token):
            pass
