"""Commands refuse input past a limit with a short message, in a process with little memory."""

import io
import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from coord.cli.common.parameters import parse_zxid
from coord.cli.common.time_options import parse_moment
from coord.cli.export_import.reading import CHUNK_BYTES, MAX_IMPORT_BYTES, read_export
from coord.server.configuration.durations import parse_duration
from coord.server.configuration.loading import load_settings
from coord.server.configuration.settings import ConfigError
from coord.server.configuration.sizes import parse_size
from tests.cli.commands import TEST_TIMEOUT
from tests.docs.reader import shell_environment


@pytest.mark.ci
@pytest.mark.e2e
@pytest.mark.skipif(sys.platform != "linux", reason="needs a limit for the address space")
@pytest.mark.parametrize(
    "command",
    [
        "coord put /a --file huge",
        "cat /dev/zero | coord put /a -",
        "coord import huge",
        "cat /dev/zero | coord import -",
        "coord shell /dev/zero",
        "mkdir version-2; mv huge version-2/snapshot.1; coord admin migrate . --log-dir version-2 --data new",
        "coord acl digest ann < huge",
        "coord get /a --profile ./huge",
        "coord get /a --tls-ca huge",
        "cat /dev/zero | coord get /a --tls-ca /dev/stdin",
        "coord get /a --tls-cert /dev/zero",
        "coord serve --check --config /dev/zero",
        "coord serve --check --super-digest-file huge",
        "COORD_SASL_USERS=/dev/zero coord serve --check --required-auth sasl",
        "COORD_TLS_CERT=/dev/zero COORD_TLS_KEY=/dev/zero coord serve --check",
    ],
)
def test_huge_file_is_refused(command: str, coord_address: str, tmp_path: Path) -> None:
    with (tmp_path / "huge").open("wb") as file:
        file.truncate(2 * 10**9)  # sparse

    ended = subprocess.run(
        ["sh", "-c", f"ulimit -v 1000000; {command}"],
        env=shell_environment() | {"COORD_SERVERS": coord_address, "COORD_CLIENT": "127.0.0.1:0"},
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=TEST_TIMEOUT,
        check=False,
    )

    assert ended.returncode != 0
    assert "Traceback" not in ended.stderr
    assert ("JSON" if "import" in command else "limit") in ended.stderr


@pytest.mark.parametrize(
    ("beginning", "size"),
    [(b'{"level": "info"}', 10**9), (b'{"path": "/"', 10**9), (b'{"path": "/"', MAX_IMPORT_BYTES + 1)],
)
def test_long_import_is_refused_without_reading_it_whole(tmp_path: Path, beginning: bytes, size: int) -> None:
    with (tmp_path / "file").open("w+b") as file:
        file.write(beginning.ljust(CHUNK_BYTES))
        file.truncate(size)  # sparse
        file.seek(0)

        with pytest.raises(ValueError, match="limit" if size > MAX_IMPORT_BYTES else "JSON"):
            read_export(file)
        assert file.tell() <= 2 * CHUNK_BYTES


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_long_export_is_read_whole(encoding: str) -> None:
    document = {"znodes": {"/": {"data": "é" * CHUNK_BYTES}}, "path": "/"}
    content = json.dumps(document, indent=2, ensure_ascii=False).encode(encoding)

    assert read_export(io.BytesIO(content)) == content


@pytest.mark.parametrize("parse", [parse_duration, parse_size, parse_moment, parse_zxid])
@pytest.mark.parametrize("unit", ["", "x", "m"])
def test_long_number_is_refused_in_a_short_message(parse: Callable[[str], object], unit: str) -> None:
    with pytest.raises(ValueError, match="1111") as caught:
        parse("1" * 30_000 + unit)

    assert len(str(caught.value)) < 500


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("history = false", "history = False: expected a table"),
        ("limits = []", "limits = .*: expected a table"),
        ('data = "a\\u0000b"', "data = .*NUL"),
        ('tls.cert = "~a\\u0000b"', "tls.cert = .*NUL"),
    ],
)
def test_unusable_setting_is_named(tmp_path: Path, line: str, message: str) -> None:
    (tmp_path / "coord.toml").write_text(line)

    with pytest.raises(ConfigError, match=message):
        load_settings(tmp_path / "coord.toml", {})
