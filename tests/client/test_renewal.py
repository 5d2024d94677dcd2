"""Certificates and passwords that are replaced while a client runs."""

import os
import threading
from pathlib import Path
from typing import Any

import anyio
import pytest

from coord_client._profiles.settings import choose_settings
from coord_client.renewal import Renewable, read_renewed, read_tls_files
from tests.certificates import Authority
from tests.waiting import WAIT_TIMEOUT


def test_certificate_and_key_are_replaced_one_after_the_other(tmp_path: Path) -> None:
    authority, warnings = Authority(tmp_path), list[str]()
    used, new = authority.issue("alice"), authority.issue("new")
    tls = read_tls_files(authority.pem, used.cert, used.key, format_option=str, warn=warnings.append)
    first = tls.value
    assert tls.renew() is first

    os.replace(new.cert, used.cert)
    assert tls.renew() is tls.renew() is first
    (warning,) = warnings
    assert warning.startswith("cannot renew the TLS files; the earlier version stays in use: tls_key")

    os.replace(new.key, used.key)
    assert tls.renew() is not first


async def test_disk_that_hangs_delays_no_connection() -> None:
    released = threading.Event()
    timeouts = [10, 0]

    def read() -> str:
        released.wait(timeout := timeouts.pop())
        return "late" if timeout else "first"

    renewable = Renewable("the value", read)

    assert [await read_renewed(renewable), await read_renewed(renewable)] == ["first", "first"]
    released.set()


@pytest.mark.parametrize("options", [{}, {"errors": (OSError,)}])
async def test_any_error_of_the_function_is_logged_and_keeps_the_earlier_value(
    options: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    renewable = Renewable("the value", ["first"].pop, **options)

    with anyio.fail_after(WAIT_TIMEOUT):
        while "pop from empty list" not in caplog.text:  # a busy machine may miss the outcome of a renewal
            assert await read_renewed(renewable) == "first"


def test_new_credentials_of_a_profile_are_used_only_for_the_same_servers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    file, warnings = tmp_path / "coord.toml", list[str]()
    file.touch(0o600)
    file.write_text("[p]\nservers = 'a:1'\nauth = ['sasl:bob:old']")
    auth = choose_settings({"profile": "p"}, warn=warnings.append).renewable_auth
    assert auth is not None

    file.write_text("[p]\nservers = 'a:1'\nauth = ['sasl:bob:new']")
    assert auth.renew() == (("sasl", "bob:new"),)

    file.write_text("[p]\nservers = 'b:1'\nauth = ['sasl:bob:other']")
    assert auth.renew() == (("sasl", "bob:new"),)
    assert "other servers" in warnings[0]
