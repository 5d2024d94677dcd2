"""Run the commands that install a server in /opt/coord, and that start a server from a `zoo.cfg`."""

from pathlib import Path

import pytest

from tests.docs.reader import ROOT, in_background, run_script, shell_blocks, shell_environment

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(180)]


@pytest.mark.needs("uv")
def test_wheels_are_installed_where_the_unit_expects_them(tmp_path: Path) -> None:
    (install,) = shell_blocks("coord/docs/guides/deployment.md")
    script = f"""
        unset PYTHONPATH
        uv() {{ command uv "$@" {ROOT}; }}
        {install}
        /opt/coord/bin/coord --version
    """

    assert "ExecStart=/opt/coord/bin/coord " in (ROOT / "coord/packaging/coord.service").read_text()
    run_script(script.replace("/opt/coord", "installed"), shell_environment(), tmp_path)


def test_server_starts_from_a_zoo_cfg(network: str, tmp_path: Path) -> None:
    (start,) = shell_blocks("coord/docs/guides/zookeeper-settings.md")
    host = f"{network}.9"
    entries = f"dataDir={tmp_path}", "clientPort=2181", f"clientPortAddress={host}", f"admin.serverAddress={host}"
    (tmp_path / "zoo.cfg").write_text("\n".join(entries))
    script = f"{in_background(start)} coord ls / --servers {host}:2181 --timeout 30"

    run_script(script.replace("/etc/zookeeper/conf/", ""), shell_environment(), tmp_path)
