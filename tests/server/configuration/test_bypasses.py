"""A server whose protection a default would bypass does not start."""

from pathlib import Path

import pytest

from coord.server.configuration.environment import settings_in
from coord.server.configuration.loading import load_settings
from coord.server.configuration.settings import ConfigError
from tests.cli.commands import Shell

CERT = "tls.cert = 'cert'\ntls.key = 'key'"
CA = f"{CERT}\ntls.ca = 'ca'"
USERS = "sasl_users = 'users'"
LOGIN = f"{USERS}\nrequired_auth = ['sasl']"
MEMBERS = "members = { 1 = '10.0.0.1:2281', 2 = 'zk2:2281' }"
PEER_TLS = "peer_tls = { ca = 'ca', cert = 'cert', key = 'key' }"


def find_missing(lines: list[str], variables: dict[str, str], directory: Path) -> list[str]:
    """Return the settings that the server asks for."""
    config = directory / "coord.toml"
    config.write_text("\n".join(lines))
    try:
        load_settings(config, settings_in(variables))
    except ConfigError as error:
        return [line.partition(" is missing")[0] for line in str(error).splitlines()]
    return []


@pytest.mark.parametrize(
    ("lines", "missing"),
    [
        ([CA], ["tls.required"]),
        ([CA, LOGIN], ["tls.required"]),
        ([CA, "tls.client = '0.0.0.0:2182'"], ["tls.required"]),
        ([USERS], ["required_auth"]),
        (["kerberos.keytab = 'keytab'"], ["required_auth"]),
        ([CA, "tls.required = true", USERS], ["required_auth"]),
        ([LOGIN, MEMBERS], ["peer_tls"]),
        ([CERT, "tls.required = true", MEMBERS], ["peer_tls"]),
        (["closed_root = true", "members = { 1 = '127.0.0.1:2281' }", "peer = '0.0.0.0:2281'"], ["peer_tls"]),
        ([LOGIN, "peer = '127.0.0.1:2281'", "join = 'zk2:2281'"], ["peer_tls"]),
        ([LOGIN, "peer = '127.0.0.1:2281'", MEMBERS], ["peer_tls"]),
        ([CA, USERS, "closed_root = true", MEMBERS], ["tls.required", "required_auth", "peer_tls"]),
    ],
)
def test_half_protected_server_names_the_missing_settings(lines: list[str], missing: list[str], tmp_path: Path) -> None:
    assert find_missing(lines, {}, tmp_path) == missing


@pytest.mark.parametrize(
    ("lines", "variables"),
    [
        ([MEMBERS, "client = '0.0.0.0:2181'"], {}),
        ([CERT, MEMBERS], {}),
        ([CA, "tls.required = false", MEMBERS], {}),
        ([CA], {"COORD_TLS_REQUIRED": "false"}),
        ([CA, "required_auth = ['x509']"], {}),
        ([USERS, "required_auth = []", MEMBERS], {}),
        ([USERS, MEMBERS], {"COORD_REQUIRED_AUTH": "none"}),
        ([USERS, MEMBERS], {"COORD_REQUIRED_AUTH": "ip"}),
        ([LOGIN, "client = '0.0.0.0:2181'"], {}),
        ([LOGIN, "members = { 1 = 'localhost:2281', 2 = '[::1]:2282' }"], {}),
        ([LOGIN, MEMBERS, PEER_TLS], {}),
        ([LOGIN, MEMBERS], {"COORD_PEER_TLS_OPTIONAL": "true"}),
    ],
)
def test_server_that_is_protected_or_open_on_purpose_is_accepted(
    lines: list[str], variables: dict[str, str], tmp_path: Path
) -> None:
    assert find_missing(lines, variables, tmp_path) == []


def test_empty_variable_is_no_decision(tmp_path: Path) -> None:
    """A template with an unset value gives an empty variable."""
    variables = {"COORD_TLS_REQUIRED": "", "COORD_REQUIRED_AUTH": ""}

    assert find_missing([CA, USERS], variables, tmp_path) == ["tls.required", "required_auth"]


def test_check_finds_a_half_protected_server(tmp_path: Path) -> None:
    ended = Shell("").ask("serve", "--check", f"--data={tmp_path}", "--sasl-users=users")

    assert (ended.code, "required_auth is missing" in ended.stderr) == (1, True)
