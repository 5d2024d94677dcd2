"""The file of the audit log: hostile text, rotation, and disks that are full or do not respond."""

import json
import os
import threading
import time
from pathlib import Path
from typing import Any

import pytest
import trio

from coord.core.replica.reporting.events import Audited
from coord.server.configuration.settings import ConfigError, Settings
from coord.server.logs import audit_log
from coord.server.logs.audit_log import AuditLog
from coord.server.server import RunningServer, serve
from coord_client import Create, connect
from coord_protocol.address import Address
from tests.docs.reader import examples_in
from tests.waiting import wait_until


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "audit.log"


def deletion(path: str) -> Audited:
    return Audited(0, {"operation": "delete", "path": path})


def column(file: Path, name: str) -> list[Any]:
    return [json.loads(line).get(name) for line in file.read_text().splitlines()]


@pytest.mark.ci
async def test_server_records_changes_once_across_a_restart(file: Path, tmp_path: Path) -> None:
    async def change(server: RunningServer) -> None:
        async with connect(str(server.address)) as client:
            await client.create("/a", ephemeral=True)
            await client.get("/a")
            await client.set("/a", b"new")

    for _ in range(2):
        await serve(Settings(data=tmp_path / "data", client=Address("127.0.0.1", 0), audit_log=file), change)

    assert column(file, "operation") == ["create", "set_data", "session_closed"] * 2
    assert column(file, "first_paths")[-1] == ["/a"]
    (example,) = [example for example in examples_in("coord/docs/guides/monitoring.md") if example.language == "json"]
    assert list(json.loads(file.read_text().splitlines()[1])) == list(json.loads(example.text))
    assert not file.stat().st_mode & 0o007


@pytest.mark.ci
async def test_end_of_a_session_is_recorded_after_the_clock_was_set_back(
    file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The machine boots with a clock that is an hour ahead, and corrects it after the server has started."""
    settings = Settings(data=tmp_path / "data", client=Address("127.0.0.1", 0), audit_log=file)
    real_time = time.time

    async def end_a_session(server: RunningServer) -> None:
        monkeypatch.setattr(time, "time", real_time)
        async with connect(str(server.address)) as client:
            await client.create("/a", ephemeral=True)

    await serve(settings, end_a_session)
    monkeypatch.setattr(time, "time", lambda: real_time() + 3600)
    await serve(settings, end_a_session)

    assert column(file, "operation") == ["create", "session_closed"] * 2


def test_record_is_one_line_after_a_crash_and_with_hostile_text(file: Path) -> None:
    file.write_text('{"unfinished')
    path = '/"}\n{"result": "ok"}\r\x1b[2J\x7f\x85\u2028\u202e'

    with AuditLog(file, 1) as log:
        log.add(deletion(path))

    _, line = file.read_text().splitlines()
    assert line.isprintable()
    assert json.loads(line)["path"] == path


def test_renamed_file_is_replaced(file: Path, tmp_path: Path) -> None:
    with AuditLog(file, 1) as log:
        log.add(deletion("/old"))
        wait_until(lambda: file.stat().st_size > 0)
        old = file.rename(tmp_path / "old")
        log.add(deletion("/new"))

    assert (column(old, "path"), column(file, "path")) == (["/old"], ["/new"])


@pytest.mark.needs_linux("/dev/full")
def test_full_disk_delays_records_and_counts_the_dropped_ones(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit_log, "MAX_UNWRITTEN_BYTES", 1)
    file.symlink_to("/dev/full")
    with AuditLog(file, 1) as log:
        log.add(deletion("/first"))
        wait_until(lambda: log.is_failing)
        for number in range(10):
            log.add(deletion(f"/{number}"))
        assert log.unwritten_bytes() == 0
        file.unlink()
        wait_until(lambda: not log.is_failing)

    assert column(file, "path") == ["/first", "/0", None]
    assert column(file, "count")[-1] == log.lost == 9


def test_stalled_disk_blocks_neither_the_clients_nor_the_end_of_the_server(
    file: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(audit_log, "STALL_TIMEOUT", 0.1)
    os.mkfifo(file)
    with open(os.open(file, os.O_RDONLY | os.O_NONBLOCK), "rb") as pipe:
        with AuditLog(file, 1) as log:
            for _ in range(10):
                log.add(deletion("/" * 100_000))
            assert log.unwritten_bytes() > 0
            wait_until(lambda: log.is_failing)
            assert log.unwritten_bytes() == 0

        assert "lacks its last records" in caplog.text
        os.set_blocking(pipe.fileno(), True)
        assert len(pipe.readlines()) == 10


def test_unusable_path_is_an_error_at_the_start(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"audit_log = .*give a writable file"):
        AuditLog(tmp_path, 1)


@pytest.mark.ci
async def test_flood_loses_no_record_on_a_slow_disk(
    file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The disk is a pipe that takes 3 MB/s. The client's paths would fill the queue many times."""
    monkeypatch.setattr(audit_log, "MAX_UNWRITTEN_BYTES", 100_000)
    monkeypatch.setattr("coord.core.features.audit.audit.FULL_BYTES", 500_000)
    os.mkfifo(file)
    paths = [f"/{number}{'é' * 4000}" for number in range(300)]
    written = bytearray()

    def read_slowly(pipe: int) -> None:
        os.set_blocking(pipe, True)
        while data := os.read(pipe, 65536):
            written.extend(data)
            time.sleep(0.02)

    async def flood(server: RunningServer) -> None:
        reader.start()
        async with connect(str(server.address)) as client, trio.open_nursery() as nursery:
            for path in paths:
                nursery.start_soon(client.create, path)

    with open(os.open(file, os.O_RDONLY | os.O_NONBLOCK), "rb") as pipe:
        reader = threading.Thread(target=read_slowly, args=[pipe.fileno()], daemon=True)
        await serve(Settings(data=tmp_path / "data", client=Address("127.0.0.1", 0), audit_log=file), flood)
        reader.join(10)

    assert sorted(json.loads(line).get("path", "") for line in written.splitlines()) == sorted(paths)


@pytest.mark.ci
async def test_stalled_disk_does_not_stop_the_server(
    file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The disk is a pipe that is never read. The writes wait only until the disk counts as failed."""
    monkeypatch.setattr(audit_log, "STALL_TIMEOUT", 0.5)
    monkeypatch.setattr("coord.core.features.audit.audit.FULL_BYTES", 50_000)
    os.mkfifo(file)

    async def write(server: RunningServer) -> None:
        with trio.fail_after(20):
            async with connect(str(server.address)) as client:
                for number in range(100):
                    await client.create(f"/{number}{'é' * 4000}")
                assert client.session.connections == 1

    with open(os.open(file, os.O_RDONLY | os.O_NONBLOCK), "rb"):
        await serve(Settings(data=tmp_path / "data", client=Address("127.0.0.1", 0), audit_log=file), write)


@pytest.mark.ci
async def test_stopping_server_completes_the_records_of_a_long_multi(file: Path, tmp_path: Path) -> None:
    async def change(server: RunningServer) -> None:
        async with connect(str(server.address)) as client:
            await client.transaction(*(Create(f"/{number}") for number in range(5000)))

    await serve(Settings(data=tmp_path / "data", client=Address("127.0.0.1", 0), audit_log=file), change)

    assert sum(map(len, column(file, "operations"))) == 5000
