"""Arguments from a terminal whose locale is not UTF-8."""

import locale

import pytest

from coord_client.sync import connect
from tests.cli.commands import Shell

pytestmark = pytest.mark.e2e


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
