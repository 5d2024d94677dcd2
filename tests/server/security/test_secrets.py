"""The loop that reloads the certificates and secrets of a server."""

import math
import signal
import threading
from collections.abc import Mapping
from pathlib import Path

import pytest
import trio
import trio.testing

from coord.server.configuration.settings import Settings, TlsSettings
from coord.server.security import secrets as secrets_module
from coord.server.security.secrets import Secrets
from coord.server.security.validity import REMINDER_INTERVAL
from tests.certificates import Authority
from tests.waiting import until


async def test_sighup_before_the_start_of_the_loop_reads_unchanged_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A server may get SIGHUP while it starts."""
    versions = iter([{"bob": "old"}, {"bob": "new"}])
    monkeypatch.setattr(secrets_module, "CHECK_INTERVAL", math.inf)
    monkeypatch.setattr(secrets_module, "read_users", lambda *_: next(versions))
    secrets = Secrets(Settings(sasl_users=tmp_path / "users"))
    sender, hangups = trio.open_memory_channel[int](1)
    sender.send_nowait(signal.SIGHUP)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(secrets.watch, hangups)
        await until(lambda: secrets.sasl_users() == {"bob": "new"})
        nursery.cancel_scope.cancel()


async def test_file_that_hangs_delays_neither_other_files_nor_the_stop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    users, digest, released = tmp_path / "users", tmp_path / "digest", threading.Event()
    steps: list[str] = []

    def read_users(*_: object) -> Mapping[str, str]:
        if users.exists():
            steps.append("hangs")
            released.wait(30)
            steps.append("returns")
        return {}

    monkeypatch.setattr(secrets_module, "CHECK_INTERVAL", 0.01)
    monkeypatch.setattr(secrets_module, "read_users", read_users)
    digest.write_text("old:AAAA")
    secrets = Secrets(Settings(sasl_users=users, super_digest_file=digest))
    users.touch()

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(secrets.watch)
            await until(lambda: bool(steps))
            digest.write_text("newer:AAAA")
            await until(lambda: secrets.super_digest() == "newer:AAAA")
            nursery.cancel_scope.cancel()
        assert steps == ["hangs"]
    finally:
        released.set()


@pytest.mark.parametrize("key", [b"", b"the cluster's secret"])
async def test_status_names_only_the_unusable_files_and_nothing_of_their_content(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, key: bytes
) -> None:
    monkeypatch.setattr(secrets_module, "CHECK_INTERVAL", 0.01)
    files, users = Authority(tmp_path).issue("127.0.0.1"), tmp_path / "users"
    users.write_text("{}")
    secrets = Secrets(Settings(sasl_users=users, tls=TlsSettings(cert=files.cert, key=files.key)))
    before, private_key = secrets.status(key).warnings, files.key.read_bytes()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(secrets.watch)
        users.write_text('{"private-name": ""}')
        files.key.unlink()
        await until(lambda: len(secrets.status(key).warnings) == len(before) + 2)
        shown = str(secrets.status(key))

        users.write_text("{}")
        files.key.write_bytes(private_key)
        await until(lambda: secrets.status(key).warnings == before)
        nursery.cancel_scope.cancel()

    assert str(users) in shown
    assert str(files.key) in shown
    assert str(files.cert) not in shown
    assert "private-name" not in shown


async def test_server_warns_of_an_expiring_file_once_a_day(
    tmp_path: Path, mock_clock: trio.testing.MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    cert_files = Authority(tmp_path).issue("127.0.0.1", days=3)
    secrets = Secrets(Settings(tls=TlsSettings(cert=cert_files.cert, key=cert_files.key)))
    counts = []

    async with trio.open_nursery() as nursery:
        nursery.start_soon(secrets.watch)
        for _ in range(4):
            await trio.testing.wait_all_tasks_blocked()
            counts.append(len(caplog.messages))
            mock_clock.jump(0.6 * REMINDER_INTERVAL)
        nursery.cancel_scope.cancel()

    assert counts == [1, 1, 2, 2]
    assert caplog.messages[0].startswith("tls.cert: ")
    assert "expires in 3 days" in caplog.messages[0]
