"""The health check of the container image."""

import signal
import socket
from pathlib import Path

import pytest

from coord.testing.local.ports import LOOPBACK, free_ports
from tests.certificates import Authority
from tests.packaging.processes import HEALTH_CHECK, finished, started

pytestmark = [pytest.mark.ci, pytest.mark.e2e]


@pytest.mark.parametrize("has_http", [True, False], ids=["http", "no http"])
@pytest.mark.parametrize("tls", ["off", "required by a variable", "mutual"])
def test_probes_of_a_healthy_server_cause_no_warning(tmp_path: Path, tls: str, has_http: bool) -> None:
    client_port, http_port = free_ports(2)
    authority = Authority(tmp_path)
    cert_files = authority.issue(LOOPBACK)
    cert_files.key.chmod(0o600)
    settings = [f"client = '{LOOPBACK}:{client_port}'"]
    variables = {}
    if has_http:
        settings.append(f"http = '{LOOPBACK}:{http_port}'")
    if tls != "off":
        settings += [f"tls.cert = '{cert_files.cert}'", f"tls.key = '{cert_files.key}'"]
    if tls == "required by a variable":
        variables["COORD_TLS_REQUIRED"] = "true"
    if tls == "mutual":
        settings += ["tls.required = true", f"tls.ca = '{authority.pem}'"]
    (tmp_path / "coord.toml").write_text("\n".join(settings))
    check = [*HEALTH_CHECK, "coord.toml"]

    with started(["coord", "serve", "--config=coord.toml"], variables, tmp_path / "log") as server:
        server.until_logged("became leader")
        socket.create_connection((LOOPBACK, client_port)).close()  # the TCP probe of a load balancer
        assert finished(check, variables, tmp_path).returncode == 0
        server.stop()

    assert "WARNING" not in server.log.read_text()
    assert finished(check, variables, tmp_path).returncode == 1


def test_frozen_server_is_unhealthy(tmp_path: Path) -> None:
    address = f"{LOOPBACK}:{free_ports(1)[0]}"
    variables = {"COORD_CLIENT": f"{LOOPBACK}:0", "COORD_HTTP": address}
    with started(["coord", "serve"], variables, tmp_path / "log") as server:
        server.until_logged("became leader")
        server.process.send_signal(signal.SIGSTOP)

        check = finished([*HEALTH_CHECK, "missing.toml"], variables, tmp_path)

    assert check.returncode == 1
    assert address in check.stderr
