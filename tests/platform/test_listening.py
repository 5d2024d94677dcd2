"""Listening sockets on kernels with and without IPv6."""

import socket

import pytest

from coord.platform.sockets import open_listener


@pytest.mark.parametrize("host", ["0.0.0.0", "::"])
def test_wildcard_serves_ipv4_if_the_kernel_has_no_ipv6(monkeypatch: pytest.MonkeyPatch, host: str) -> None:
    monkeypatch.setattr(socket, "has_ipv6", False)

    with open_listener(host, 0, backlog=1) as listener:
        assert listener.getsockname()[0] == "0.0.0.0"
