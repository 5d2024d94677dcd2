"""A server and a command keep running while their CA, their certificates and their password are replaced."""

import json
import os
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from coord.testing.local.ports import LOOPBACK, free_ports
from tests.certificates import Authority
from tests.cli.commands import TEST_TIMEOUT
from tests.servers import serving
from tests.waiting import wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

COORD = [sys.executable, "-m", "coord"]


def publish(volume: Path, version: str, address: str, days: int) -> None:
    """Replace all files of a volume at once, as Kubernetes does: by replacing the symbolic link `..data`."""
    directory = volume / f"..{version}"
    directory.mkdir(parents=True)
    authority = Authority(directory)
    authority.issue(LOOPBACK, days=days)
    authority.issue("alice")
    (directory / "users").write_text(json.dumps({"alice": version}))
    (directory / "coord.toml").touch(0o600)
    (directory / "coord.toml").write_text(
        f"[default]\nservers = '{address}'\nauth = ['sasl:alice:{version}']\n"
        f"tls_ca = '{volume}/ca.pem'\ntls_cert = '{volume}/alice.both.pem'"
    )
    (volume / "..next").symlink_to(directory.name)
    os.replace(volume / "..next", volume / "..data")
    for file in directory.iterdir():
        if not (volume / file.name).is_symlink():
            (volume / file.name).symlink_to(f"..data/{file.name}")


def test_server_and_command_take_up_renewed_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    volume, (address, http) = tmp_path / "volume", (f"{LOOPBACK}:{port}" for port in free_ports(2))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(volume))
    publish(volume, "old", address, days=3)
    serve = [
        *(*COORD, "serve", f"--data={tmp_path}/data", f"--client={address}", f"--http={http}"),
        *(f"--tls-cert={volume}/{LOOPBACK}.pem", f"--tls-key={volume}/{LOOPBACK}.key", f"--tls-ca={volume}/ca.pem"),
        *(f"--sasl-users={volume}/users", "--no-tls-required", "--required-auth=none"),
    ]

    def run(*arguments: str) -> str:
        return subprocess.run(
            [*COORD, *arguments], capture_output=True, text=True, timeout=TEST_TIMEOUT, check=False
        ).stdout

    def expiry() -> int:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{http}/metrics") as answer:
            return int(answer.read().split(b'expiry_timestamp_seconds{setting="tls.cert"} ')[1].split()[0])

    log, output = tmp_path / "log", tmp_path / "watched"
    with output.open("wb") as file, serving(serve, address, tmp_path) as server:
        run("put", "/a", "before")
        with subprocess.Popen([*COORD, "watch", "/a", "--initial", "--json"], stdout=file) as watch:
            try:
                wait_until(lambda: "/a" in output.read_text())
                assert "expires in 3 days" in log.read_text()
                assert "expires in 3 days" in run("doctor")
                first_expiry = expiry()

                publish(volume, "new", address, days=100)

                wait_until(lambda: log.read_text().count("in use for new connections") >= 2)
                wait_until(lambda: expiry() > first_expiry)  # a busy server keeps its previous answer for a while
                assert "is valid for 100 days" in run("doctor")
                server.terminate()
                server.wait(TEST_TIMEOUT)
                with serving(serve, address, tmp_path):
                    run("put", "/a", "after")
                    wait_until(lambda: len(output.read_text().splitlines()) > 1)
                    assert watch.poll() is None
            finally:
                watch.kill()
