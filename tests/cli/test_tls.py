"""TLS in all commands, and the findings of `coord doctor` about it."""

import time
from collections.abc import Iterator
from functools import partialmethod
from pathlib import Path

import pytest

from coord.admin.four_letter_words import ask, monitor
from coord.cli.common import znode_paths
from coord.cli.common.cluster import ClusterOptions
from coord.server.security.validity import DAY
from tests.certificates import Authority
from tests.cli.commands import TEST_TIMEOUT, Shell, all_commands
from tests.cli.tls_server import Secured, serving

pytestmark = [pytest.mark.ci, pytest.mark.e2e]

WITHOUT_CLUSTER = {
    *("serve", "dev", "demo", "demo tour"),  # they start their own servers
    *(
        "init",
        "renew",
        "app add",
        "app rekey",
        "app remove",
        "app list",
    ),  # they take all TLS files from the cluster's folder
    *("restore", "admin migrate", "admin skip", "acl digest"),
    "cron",  # it never ends, and `test_cron.py` runs it with mutual TLS
}
ARGUMENTS = {
    "admin erase-history": "--yes",
    "verify": "--log",
    "top": "--once --interval 0.1",
    "member add": "1 127.0.0.1:1 --no-wait",
    "member remove": "9",
    "member replace": "8 9 127.0.0.1:1",
    "member move": "9 127.0.0.1:1",
    "member transfer": "1",
    "backup": "saved",
    "put": "/a value",
    "import": "subtree.json",
    "acl set": "/a world:anyone:cdrwa",
    "policy set": "/a reads=any",
    "quota set": "/a --max-znodes 9",
    "watch": "/a --initial --max 1",
    "lease acquire": "/leased --owner ann --ttl 60",
    "lease renew": "/leased --owner ann --ttl 60",
    "lease release": "/leased --owner bob",
    "lease show": "9999",
    "lease revoke": "9999",
    "session show": "9999",
    "session revoke": "9999",
    "lock": "/lock -- true",
    "elect": "/lock --once -- true",
    "once": "/once --every 60 -- true",
    "queue retry": "/a --dead",
    "queue drop": "/a --dead --yes",
    "admin bench": "--sessions 2 --keys 2 --duration 0.1 --warmup 0",
}
"""Arguments of the commands that need more than a path."""


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    with serving(tmp_path_factory.mktemp("tls")) as served:
        yield served


def test_every_command_connects_with_tls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A new command is tested, too, unless it is added to `WITHOUT_CLUSTER`."""
    monkeypatch.chdir(tmp_path)
    Path("subtree.json").write_text('{"path": "/a", "znodes": {"/": {"data": ""}}}')
    with serving(tmp_path) as secured:
        servers, tls = secured.shell.servers, secured.authority.client_context(secured.cert_files)
        for name, command in all_commands():
            if name in WITHOUT_CLUSTER:
                continue
            arguments = ARGUMENTS.get(name, "/a" if any(each.required for each in command.params) else "").split()
            run = secured.shell.coord if "--" in arguments else secured.shell.ask
            ask(servers, "srst", TEST_TIMEOUT, tls)  # resets the counters, and drops the cached answer of `mntr`

            ended = run(*name.split(), *secured.options, *arguments)

            assert ended.code in (0, 1), f"{name}: {ended.stderr}"
            # The log would not show all commands: those that only ask for the status open no session.
            assert int(monitor(servers, TEST_TIMEOUT, tls)["zk_packets_received"]), f"{name} did not reach the server"
            assert "plain text" not in caplog.text, name


def test_completion_uses_tls_variables(secured: Secured, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(znode_paths, "COMPLETION_TIMEOUT", TEST_TIMEOUT)
    ca, both = str(secured.authority.pem), str(secured.cert_files.both)

    ended = secured.shell.ask("get", "/zoo", _COORD_COMPLETE="fish", COORD_TLS_CA=ca, COORD_TLS_CERT=both)

    assert "/zookeeper" in ended.lines


def test_profile_names_tls_files_relative_to_itself(secured: Secured) -> None:
    directory = secured.authority.pem.parent
    (directory / "coord.toml").write_text('[default]\ntls_ca="ca.pem"\ntls_cert="alice.pem"\ntls_key="alice.key"')
    watch = ("watch", "/", "--initial", "-n1", "--", "sh", "-c", 'test -f "$COORD_TLS_KEY"')

    ended = secured.shell.ask(*watch, XDG_CONFIG_HOME=str(directory))

    assert (ended.code, ended.stderr.partition(" after")[0]) == (0, "watching /")


def test_bench_sends_large_values_with_credentials_below_chroot(secured: Secured) -> None:
    options = [*secured.options, "--auth=digest:bob:secret"]
    secured.shell.ask("put", "--if-absent", "/bob", "--acl", "auth::cdrwa", *options)
    load = ("--sessions=1", "--outstanding=16", "--keys=1", "--size=500000", "--mix=50/50", "--duration=0.1")

    ended = Shell(f"{secured.shell.servers}/bob").ask("admin", "bench", *load, "--warmup=0", *options)

    assert ended.code == 0, ended
    assert secured.shell.ask("get", "--stat", "/bob", "--json", *options).document["cversion"] == 2


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--tls-ca=none.pem", "--tls-ca none.pem: No such file"),
        ("--tls-ca=alice.key", "--tls-ca alice.key: expected certificates"),
        ("--tls-key=alice.key", "give --tls-cert"),
        ("--tls-ca=ca.pem --tls-cert=alice.key", "--tls-cert alice.key: expected a certificate"),
        ("--tls-ca=ca.pem --tls-cert=alice.pem", "--tls-key is missing"),
        ("--tls-ca=ca.pem --tls-cert=alice.pem --tls-key=127.0.0.1.key", "expected the private key of alice.pem"),
    ],
)
def test_unusable_file_is_named(secured: Secured, monkeypatch: pytest.MonkeyPatch, options: str, message: str) -> None:
    monkeypatch.chdir(secured.authority.pem.parent)

    ended = secured.shell.ask("doctor", *options.split())

    assert ended.code == 2
    assert message in ended.stderr


def diagnosis(shell: Shell, *options: str) -> str:
    findings = shell.ask("doctor", "--json", *options).document["findings"]
    return "".join(f"{each['message']}; {each['remedy']}" for each in findings if each["check"].startswith("tls "))


@pytest.fixture
def short_survey(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the doctor's attempts to read a status, for tests in which these attempts cannot succeed."""
    monkeypatch.setattr(ClusterOptions, "fetch_status", partialmethod(ClusterOptions.fetch_status, timeout=0.05))


def test_doctor_accepts_correct_options(secured: Secured) -> None:
    assert diagnosis(secured.shell, *secured.options) == ""


@pytest.mark.usefixtures("short_survey")
def test_doctor_names_wrong_option(secured: Secured, tmp_path: Path) -> None:
    shell, ca = secured.shell, secured.options[0]
    stranger = Authority(tmp_path)
    expired = secured.authority.issue("old", days=-1)

    assert "only TLS; give the CA of its certificate with --tls-ca" in diagnosis(shell)
    assert "the CA that signed it with --tls-ca" in diagnosis(shell, f"--tls-ca={stranger.pem}")
    assert "certificate required; give --tls-cert" in diagnosis(shell, ca)
    assert "unknown ca; give --tls-cert" in diagnosis(shell, ca, f"--tls-cert={stranger.issue('eve').both}")
    assert "renew the certificate in --tls-cert (with `coord renew`" in diagnosis(
        shell, ca, f"--tls-cert={expired.both}"
    )
    assert "`coord renew`" in shell.ask("ls", "/", "--timeout=1", ca, f"--tls-cert={expired.both}").stderr
    assert "add localhost to tls.cert" in diagnosis(Shell(shell.servers.replace("127.0.0.1", "localhost")), ca)


@pytest.mark.parametrize(("days", "verdict"), [(3, "warn"), (30, "ok")])
def test_doctor_warns_before_its_own_certificate_expires(secured: Secured, days: int, verdict: str) -> None:
    cert_files = secured.authority.issue("carol", days=days)

    ended = secured.shell.ask("doctor", "--json", secured.options[0], COORD_TLS_CERT=str(cert_files.both))

    findings = {each["check"]: each for each in ended.document["findings"]}
    assert (findings["--tls-cert"]["verdict"], findings["--tls-ca"]["verdict"]) == (verdict, "ok")
    assert f" {days} days" in findings["--tls-cert"]["message"]
    assert ("`coord renew`" in str(findings["--tls-cert"])) == (verdict == "warn")


@pytest.mark.ci
@pytest.mark.usefixtures("short_survey")
def test_doctor_names_wrong_setting_of_server(coord_address: str, tmp_path: Path) -> None:
    with serving(tmp_path, days=3 / DAY) as expired:
        time.sleep(3)  # no server starts with an expired certificate
        assert "renew the server's tls.cert (with `coord renew`" in diagnosis(expired.shell, *expired.options)
        assert "`coord renew`" in expired.shell.ask("ls", "/", "--timeout=1", *expired.options).stderr
    assert "only plain text at this port; set tls.cert" in diagnosis(Shell(coord_address), *expired.options)
    assert diagnosis(expired.shell, *expired.options) == "", "a stopped server has no TLS problem"


def test_plain_client_is_told_that_the_server_may_require_tls(secured: Secured) -> None:
    ended = secured.shell.ask("ls", "/", "--timeout", "1")

    assert ended.code != 0
    assert f"{secured.shell.servers}: it may accept only TLS (use a profile, or TLS options)" in ended.stderr
