"""Settings as environment variables."""

from pathlib import Path

import pytest

from coord.cli.servers.serve import resolve_settings
from coord.server.configuration.environment import VARIABLES, settings_in
from coord.server.configuration.keys import KEYS
from coord.server.configuration.loading import load_settings
from coord.server.configuration.misspellings import warn_of_misspelled
from coord.server.configuration.settings import ConfigError, Settings
from coord.server.monitoring.four_letter_words import DEFAULT_WORDS
from coord.testing.local.cluster import running


def test_each_documented_setting_is_a_variable() -> None:
    variables = {key.variable: key.default_text for key in KEYS.values()}

    assert [VARIABLES[name] for name in variables] == list(KEYS)
    assert load_settings(None, settings_in(variables)) == Settings(four_letter_words=list(DEFAULT_WORDS))


def test_precedence_is_flag_variable_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "coord.toml"
    file.write_text("[timing]\nelection = 3\ntick = 3\nprune = 3")
    for name, text in {"ELECTION": "2", "TICK": "2", "PRUNE": ""}.items():
        monkeypatch.setenv(f"COORD_TIMING_{name}", text)

    flags = {"timing__election": 1.0, "timing__tick": None}
    timing = resolve_settings(file, flags).timing

    assert (timing.election, timing.tick, timing.prune) == (1, 2, 3)


@pytest.mark.parametrize("name", ["COORD_ID", "COORD_TIMING_TICK", "COORD_TLS_REQUIRED", "COORD_MEMBERS"])
def test_error_names_the_variable(name: str) -> None:
    with pytest.raises(ConfigError, match=f"^{name}: .* = 'junk': expected"):
        settings_in({name: "junk"})


def test_only_misspelled_settings_are_reported(caplog: pytest.LogCaptureFixture) -> None:
    names = ["COORD_MEMBER", "COORD_ELECTION", "COORD_ID", "COORD_SERVERS", "COORD_AUTH", "COORD_PORT"]

    warn_of_misspelled(dict.fromkeys(names, "1"))

    assert [line.split()[-1] for line in caplog.messages] == ["COORD_TIMING_ELECTION?", "COORD_MEMBERS?"]


@pytest.mark.parametrize(
    ("name", "meant"),
    [
        ("COORD_TLS_REQUIRE", "COORD_TLS_REQUIRED"),
        ("COORD_REQUIRE_TLS", "COORD_TLS_REQUIRED"),
        ("coord_tls_required", "COORD_TLS_REQUIRED"),
        ("COORD_TLS_CA_FILE", "COORD_TLS_CA"),
        ("COORD_AUTH_REQUIRED", "COORD_REQUIRED_AUTH"),
        ("COORD_SASL_USER", "COORD_SASL_USERS"),
        ("COORD_KEYTAB", "COORD_KERBEROS_KEYTAB"),
        ("COORD_PEERTLS_CA", "COORD_PEER_TLS_CA"),
        ("COORD_CLOSE_ROOT", "COORD_CLOSED_ROOT"),
        ("COORD_AUDITLOG", "COORD_AUDIT_LOG"),
    ],
)
def test_misspelled_protection_is_refused(name: str, meant: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(name, "true")

    with pytest.raises(ConfigError, match=f"^{name} .* {meant},"):
        resolve_settings(None, {})


def test_variables_of_other_programs_are_no_error(monkeypatch: pytest.MonkeyPatch) -> None:
    kubernetes = "PORT", "TLS_PORT", "TLS_CLIENT_PORT", "PEER_TLS_PORT", "TLS_SERVICE_HOST", "TLS_PORT_2181_TCP"
    for name in *kubernetes, "SERVERS", "AUTH", "PROFILE", "DEFAULT_ACL", "LOCK_PATH", "KEY", "TLS_DIR", "MEMBER":
        monkeypatch.setenv(f"COORD_{name}", "10.0.0.1")
    monkeypatch.setenv("COORD_TLS_REQUIRE", "")
    monkeypatch.setenv("COORD_AUDIT_LOG_FILE", "audit")  # a script passes its own variable as an option

    assert resolve_settings(None, {"audit_log": "audit"}) == Settings(audit_log=Path("audit"))


@pytest.mark.ci
@pytest.mark.e2e
async def test_local_cluster_ignores_variables_of_clients(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COORD_TLS_CA", "/nowhere")
    monkeypatch.setenv("COORD_TLS_CA_FILE", "/nowhere")

    async with running(tmp_path, 1) as cluster:
        cluster.check()


@pytest.mark.parametrize("text", ["nan", "inf", "-1", "1e30"])
def test_durations_are_finite_and_positive(text: str) -> None:
    for name, key in VARIABLES.items():
        if key.startswith("timing."):
            with pytest.raises(ConfigError, match=key):
                load_settings(None, settings_in({name: text}))
