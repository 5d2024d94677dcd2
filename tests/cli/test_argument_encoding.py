"""Arguments from a terminal whose locale is not UTF-8."""

import locale

import click
import pytest

from coord.cli.servers.serve import resolve_settings
from coord_client.sync import connect
from tests.cli.commands import Shell, all_commands

pytestmark = pytest.mark.e2e

E_ACUTE = "\udce9"  # é in Latin-1, as Python decodes it in an argument or a variable


@pytest.mark.parametrize(
    ("encoding", "typed", "stored"),
    [
        ("latin-1", b"caf\xe9", "café".encode()),
        ("latin-1", "café".encode(), "café".encode()),
        ("utf-8", b"\xe9", b"\xe9"),
    ],
)
def test_value_is_stored_as_utf8_if_it_is_text(coord_address, monkeypatch, encoding, typed, stored):
    monkeypatch.setattr(locale, "getencoding", lambda: encoding)

    assert Shell(coord_address).ask("put", "/a", typed.decode(errors="surrogateescape")).code == 0

    with connect(coord_address) as client:
        assert client.get("/a").data == stored


@pytest.mark.parametrize(("encoding", "code"), [("latin-1", 0), ("utf-8", 2)])
def test_path_is_read_by_the_locale(coord_address, monkeypatch, encoding, code):
    monkeypatch.setattr(locale, "getencoding", lambda: encoding)

    assert Shell(coord_address).ask("put", b"/caf\xe9".decode(errors="surrogateescape"), "").code == code

    with connect(coord_address) as client:
        assert (client.exists("/café") is None) == bool(code)


@pytest.mark.parametrize(("encoding", "code"), [("latin-1", 0), ("utf-8", 2)])
def test_password_is_read_by_the_locale(coord_address, monkeypatch, encoding, code):
    monkeypatch.setattr(locale, "getencoding", lambda: encoding)
    shell = Shell(coord_address)
    assert shell.ask("put", "/a", "x", "--acl", "auth::cdrwa", "--auth", "digest:bob:café").code == 0

    assert shell.ask("get", "/a", "--auth", b"digest:bob:caf\xe9".decode(errors="surrogateescape")).code == code


@pytest.fixture
def latin_1(monkeypatch):
    monkeypatch.setattr(locale, "getencoding", lambda: "latin-1")


@pytest.mark.usefixtures("latin_1")
def test_variables_are_read_by_the_locale(coord_address, monkeypatch):
    shell = Shell(coord_address)
    assert shell.ask("put", "/ré", "x", "--acl", "auth::cdrwa", "--auth", "digest:bob:café").code == 0
    monkeypatch.setenv("COORD_SERVERS", f"{coord_address}/r{E_ACUTE}")
    monkeypatch.setenv("COORD_AUTH", f"digest:bob:caf{E_ACUTE}")

    with connect() as client:
        assert client.get("/").data == b"x"
    rooted = Shell(f"{coord_address}/r{E_ACUTE}")
    assert rooted.ask("get", "/").text.strip() == "x"
    assert rooted.ask("get", "/", "--servers", rooted.servers).text.strip() == "x"
    assert rooted.ask("get", "/", "--servers", coord_address).code == 2  # it would drop the variable's root


def test_variable_that_is_not_text_is_refused(coord_address, monkeypatch):
    monkeypatch.setenv("COORD_SERVERS", coord_address)
    monkeypatch.setenv("COORD_AUTH", f"digest:bob:caf{E_ACUTE}")

    with pytest.raises(ValueError, match="COORD_AUTH: expected text"), connect():
        pass


@pytest.mark.usefixtures("latin_1")
def test_profile_name_is_read_by_the_locale(coord_address, monkeypatch, tmp_path):
    (tmp_path / "coord.toml").write_text(f'["café"]\nservers = "{coord_address}"\n', encoding="utf-8")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))

    assert Shell(coord_address).ask("ls", "/", "--profile", f"caf{E_ACUTE}").code == 0


@pytest.mark.usefixtures("latin_1")
@pytest.mark.parametrize(
    ("command", "name"),
    [
        ("lock", "name"),
        ("acl digest", "user"),
        ("history", "item"),
        ("queue drop", "items"),
        ("policy set", "settings"),
    ],
)
def test_text_is_read_by_the_locale_but_not_the_words_of_a_program(command, name):
    commands = dict(all_commands())
    types = {parameter.name: parameter.type for parameter in commands[command].params}

    assert types[name](f"J{E_ACUTE}r") == "Jér"
    assert types.get("command", click.UNPROCESSED) is click.UNPROCESSED


def test_name_that_is_not_text_is_refused(coord_address):
    ended = Shell(coord_address).coord("lock", "/l", "--name", f"J{E_ACUTE}r", "--", "true")

    assert ended.code == 2
    assert "expected text" in ended.stderr


@pytest.mark.usefixtures("latin_1")
@pytest.mark.parametrize("is_flag", [False, True])
def test_server_reads_names_by_the_locale_but_not_file_names(monkeypatch, tmp_path, is_flag):
    flags = {"data": str(tmp_path / E_ACUTE)}
    if is_flag:
        flags["ensemble_names"] = f"caf{E_ACUTE}"
    else:
        monkeypatch.setenv("COORD_ENSEMBLE_NAMES", f"caf{E_ACUTE}")

    settings = resolve_settings(None, flags)

    assert list(settings.ensemble_names) == ["café"]
    assert settings.data == tmp_path / E_ACUTE
