"""The reader of users' files refuses what would exhaust memory or time."""

import os
import tomllib
from pathlib import Path

import pytest

from coord_protocol.text_files import MAX_TOML_DEPTH, limited_file, read_bytes, read_toml


def test_file_is_read_up_to_its_limit(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_bytes(bytes(10))

    assert read_bytes(file, limit=10) == bytes(10)
    with pytest.raises(OSError, match="limit"):
        read_bytes(file, limit=9)


def test_nul_in_a_path_is_an_error_of_the_file() -> None:
    with pytest.raises(OSError, match="NUL"):
        read_bytes(Path("a\0b"))


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        pytest.param("a = " + "[" * 5000 + "]" * 5000, "nested", id="arrays"),
        pytest.param("a = " + "[" * 40 + "]" * 40, "nested", id="few arrays"),
        pytest.param("a = " + "{a = " * 5000 + "1" + "}" * 5000, "nested", id="inline tables"),
        pytest.param("a." * 5000 + "a = 1", "nested", id="dotted key"),
        pytest.param("[" + '\'a\' . "\\"".' * 5000 + "a]", "nested", id="quoted header"),
        pytest.param("a = {b = 1, " + "a." * 5000 + "a = 1}", "nested", id="inline key"),
        pytest.param("a = " + "9" * 30_000, "digits", id="decimal"),
        pytest.param("a = [0x" + "f" * 30_000 + "]", "digits", id="hexadecimal"),
    ],
)
def test_toml_that_would_exhaust_the_parser_is_refused(tmp_path: Path, text: str, reason: str) -> None:
    (tmp_path / "file").write_text(text)

    with pytest.raises(ValueError, match=reason):
        read_toml(tmp_path / "file", tomllib.loads)


def test_dots_in_a_list_of_servers_are_no_nesting(tmp_path: Path) -> None:
    servers = ",".join(["zk.eu.example.com"] * 2 * MAX_TOML_DEPTH)
    (tmp_path / "file").write_text(f'default.servers = "{servers}"')

    assert read_toml(tmp_path / "file", tomllib.loads) == {"default": {"servers": servers}}


@pytest.mark.skipif(os.name == "nt", reason="pipes have no names below /dev/fd")
def test_key_can_come_from_a_pipe() -> None:
    reading, writing = os.pipe()
    os.write(writing, b"key")
    os.close(writing)

    with open(reading, "rb"), limited_file(f"/dev/fd/{reading}") as name:
        assert Path(name).read_bytes() == b"key"
