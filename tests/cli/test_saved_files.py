"""Files work as Windows editors save them: with a byte order mark and CRLF. Other encodings are refused by name."""

import ssl
from collections.abc import Callable
from pathlib import Path

import pytest
import trustme
from click.testing import CliRunner

from coord.cli.common.exit_codes import Failure
from coord.cli.setup.hosts import Hosts
from coord.cli.setup.renew import _set_keys
from coord.cli.znodes.acl import acl
from coord.server.configuration.loading import load_settings
from coord.server.configuration.settings import ConfigError, read_super_digest
from coord.server.security.certificates import create_client_context
from coord.server.security.users import read_users
from coord_client._profiles.file import read_profile
from coord_client.renewal import tls_files

CA = trustme.CA().cert_pem.bytes().decode()
DIGEST = "super:lK75jTNcA+U9vtVEw5vB51mj/w4="


def list_cas(context: ssl.SSLContext) -> list[bytes]:
    return context.get_ca_certs(binary_form=True)


FILES: dict[str, tuple[str, Callable[[Path], object]]] = {
    "profile.toml": ('[default]\nauth = "digest:zoë:pw"\n', lambda file: read_profile(str(file), print)),
    "coord.toml": ('log_level = "debug"\n', lambda file: load_settings(file, {})),
    "users.json": ('{"zoë": "secret"}\n', read_users),
    "digest": (f"{DIGEST}\n", read_super_digest),
    "hosts.toml": ('aliases = []\n[members]\n1 = "zk1:2181"\n', lambda file: Hosts.read(file.parent)),
    "client-ca.pem": (CA, lambda file: list_cas(tls_files(ca=file).value)),
    "server-ca.pem": (CA, lambda file: list_cas(create_client_context("tls.ca", file))),
}


@pytest.mark.parametrize("name", FILES)
def test_byte_order_mark_changes_nothing(tmp_path: Path, name: str) -> None:
    text, read = FILES[name]
    file = tmp_path / name
    file.write_text(text, encoding="utf-8")
    expected = read(file)

    file.write_text(text, encoding="utf-8-sig", newline="\r\n")

    assert read(file) == expected


@pytest.mark.parametrize("name", FILES)
def test_other_encoding_is_refused(tmp_path: Path, name: str) -> None:
    text, read = FILES[name]
    file = tmp_path / name
    file.write_text(text, encoding="utf-16")

    with pytest.raises((ValueError, ConfigError, Failure), match=f"{name}.*UTF-8"):
        read(file)


def test_digest_of_a_password_file_ignores_its_byte_order_mark() -> None:
    marked = CliRunner().invoke(acl, "digest super", input="secret\r\n".encode("utf-8-sig"))
    wide = CliRunner().invoke(acl, "digest super", input="secret\r\n".encode("utf-16"))

    assert marked.stdout == f"{DIGEST}\n"
    assert (wide.exit_code, wide.stdout) == (2, "")


def test_digest_that_a_shell_has_copied_with_its_byte_order_mark_is_refused() -> None:
    with pytest.raises(ConfigError, match="super_digest"):
        load_settings(None, {"super_digest": f"\ufeff{DIGEST}"})


def test_renewal_updates_a_setting_behind_a_byte_order_mark(tmp_path: Path) -> None:
    file = tmp_path / "coord.toml"
    file.write_text('members = "old"\n', encoding="utf-8-sig")

    _set_keys(file, {"members": "new"})

    assert file.read_text(encoding="utf-8-sig") == 'members = "new"\n'
