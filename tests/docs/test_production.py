"""Run the shell blocks of the production guide as they stand."""

import os
import re
import sys
from collections.abc import Callable
from itertools import product
from pathlib import Path

import pytest

from coord.core.state.log.feature_levels import LATEST_FEATURE_LEVEL
from coord.version import __version__
from coord_client import CoordError, NoAuth
from coord_client.renewal import tls_files
from coord_client.sync import connect
from tests.cli.setup.clusters import coord, local_hosts, serving
from tests.docs.reader import (
    FULL_INSTALLATION,
    Environment,
    blocks,
    copy_sources,
    examples_in,
    run_script,
    shell_environment,
    uv,
)
from tests.packaging.processes import new_network

PAGE = "coord/docs/guides/production.md"
SECURITY_PAGE = "coord/docs/guides/security.md"
TEST_TIMEOUT = 400  # seconds for the whole script
NEXT_RELEASE = f"{__version__}.post1"

FUNCTIONS = """
direct() { curl --silent --noproxy '*' "$@"; }
eventually() { for _ in $(seq 300); do "$@" && return; sleep 0.2; done; echo "never true: $*"; false; }
has_result() { [[ $(direct http://127.0.0.1:9090/api/v1/query --data-urlencode "query=$1") = *'"value"'* ]]; }
prometheus_shows() { eventually has_result "$1"; }
probe() { [ "$(direct -o /dev/null -w '%{http_code}' http://127.0.0.1:238$1/health/$2)" = $3 ]; }
has_written() { (( $(wc -l < acknowledged) > $1 )); }
writes_go_on() { eventually has_written $(( $(wc -l < acknowledged) + 10 )); }
has_all() {
    COORD_SERVERS=127.0.0.1:218$1 COORD_AUTH=$(grep -o 'digest:[^"]*' $COORD_PROFILE) coord ls /writes | sort > found
    sort acknowledged | comm -23 - found | diff /dev/null -
}
fails() { ! "$@"; }
"""

# Commands to run after each section. A failed command ends the script.
CHECKS = {
    "Start a secure cluster": "",
    "Install": "unset no_proxy NO_PROXY; export http_proxy=http://127.0.0.1:9\n",  # a proxy that does not answer
    "Start the installed members": """
for n in 1 2 3; do grep 'linked to member .* with TLS' member-$n.log; done
touch acknowledged
releases/old/bin/python "$WRITER" >> acknowledged &
writer=$!
writes_go_on
""",
    "Check before a restart": f"""
cp old/coord/packaging/monitoring/alerts.yml .
prometheus --config.file prometheus.yml --web.listen-address 127.0.0.1:9090 2> prometheus.log &
prometheus_shows 'count(coord_info{{version="{__version__}"}}) == 3 and sum(coord_ready) == 3'
prometheus_shows 'synced_followers == 2'
""",
    "Rolling upgrade": f"""
prometheus_shows 'count(coord_info{{version="{NEXT_RELEASE}"}}) == 3'
prometheus_shows 'absent(ALERTS{{alertname=~"CoordDown|CoordMemberSilent"}})'
writes_go_on
eventually coord member transfer 2
kill -KILL ${{pid[2]}}; wait ${{pid[2]}} || rm -r coord-cluster/member-2/data
writes_go_on
for n in 1 3; do eventually probe $n ready 200; done
prometheus_shows "ALERTS{{alertname='CoordDown', instance='127.0.0.1:2382'}}"
prometheus_shows 'ALERTS{{alertname="CoordMemberSilent", peer="2"}}'
fails coord doctor > findings
grep 'BAD *member 2 .*Connection refused' findings
""",
}
AFTER_REPLACEMENT = """
ready 4
stop 1; writes_go_on  # the quorum needs the new member
touch finished; wait $writer
stop 3; eventually probe 4 ready 503; probe 4 live 200
start 1; start 3
for n in 1 3 4; do ready $n; has_all $n; done
"""


def decode_commands(section: str) -> str:
    return "".join(text for _, text in blocks(PAGE, section))


@pytest.mark.e2e
@pytest.mark.needs("bash")
def test_six_commands_lead_to_a_lock_that_only_its_application_can_use(tmp_path: Path) -> None:
    commands = decode_commands("Start a secure cluster")
    hosts = local_hosts(3)
    script = commands.replace("127.0.0.1 127.0.0.1 127.0.0.1", " ".join(hosts))
    folder, servers = tmp_path / "coord-cluster", ",".join(hosts)

    run_script(f"{script}kill $(jobs -p); wait", shell_environment(), tmp_path)

    assert len(commands.splitlines()) == 6
    assert "demo holds the lock" in (tmp_path / "output").read_text()
    with serving(folder):
        (other,) = coord("app", "add", "other", "--folder", folder, "--timeout=60").lines
        with connect(profile=folder / "apps/demo/profile.toml") as demo, demo.lock("/report"):
            demo.put("/config/database", b"secret", make_parents=True)
            demo.lock("/leased").lease("run-1").acquire(ttl=600)
            demo.queue("/jobs").put(b"secret")
            demo.counter("/visits").add(1)
            paths = ["/"]
            for path in paths:
                paths += [f"{path.rstrip('/')}/{name}" for name in demo.get_children(path)]

            for tls in False, tls_files(folder / "ca/clients-ca.pem"):
                with pytest.raises(CoordError), connect(servers, tls=tls, connect_timeout=1):
                    pytest.fail("a client without credentials has a session")
            assert_locked_out(servers, other, [f"/demo{path}".rstrip("/") for path in paths])


def assert_locked_out(servers: str, profile: str, paths: list[str]) -> None:
    """Check that the credentials of a profile can read and change none of the znodes, and create none at the root."""
    with connect(f"{servers}/", profile=profile) as client:
        client.sync()
        attempts: list[Callable[[str], object]] = [
            client.get,
            client.get_children,
            client.get_acl,
            client.delete,
            lambda path: client.set(path, b"changed"),
            lambda path: client.set_acl(path, client.default_acl),
            lambda path: client.create(f"{path}/intruder"),
        ]
        for path, attempt in product(paths, attempts):
            with pytest.raises(NoAuth):
                attempt(path)
        with pytest.raises(NoAuth):
            client.create("/intruder")


def replacement() -> str:
    """Return the commands with which member 4 replaces member 2."""
    _, *steps = blocks("coord/docs/guides/members.md", "Replace a failed member")  # the first step only looks
    return "".join(text for _, text in steps)


@pytest.mark.e2e
@pytest.mark.needs("bash")
def test_new_member_gets_a_vote_and_serves_the_application(tmp_path: Path) -> None:
    script = f"""
        {decode_commands("Start a secure cluster")}
        export COORD_PROFILE=$PWD/coord-cluster/operator/profile.toml
        kill $(jobs -p | sed -n 2p)
        {replacement()}
        coord member list | grep '^ *4 *voter'
        coord lock /report --profile coord-cluster/apps/demo/profile.toml --servers 127.0.0.1:2184/demo -- true
    """

    run_script(script.replace("127.0.0.1", f"{new_network()}.1"), shell_environment(), tmp_path)


def first_steps_of_security() -> str:
    """Return the commands with which the guide to security adds, removes and rekeys an application."""
    steps = [*blocks(SECURITY_PAGE, "Add an application"), blocks(SECURITY_PAGE, "Replace leaked credentials")[0]]
    return "".join(text for _, text in steps)


@pytest.mark.e2e
@pytest.mark.needs("bash")
def test_guide_to_security_continues_with_the_first_cluster(tmp_path: Path) -> None:
    script = f"""
        {decode_commands("Start a secure cluster")}
        export COORD_PROFILE=$PWD/coord-cluster/operator/profile.toml
        {first_steps_of_security()}
    """

    run_script(script.replace("127.0.0.1", f"{new_network()}.1"), shell_environment(), tmp_path)


def check_out(directory: Path, release: str) -> None:
    """Copy the sources, with `release` as the server's version."""
    copy_sources(directory)
    version = directory / "coord" / "version.py"
    version.write_text(version.read_text().replace(__version__, release))


def add_feature_level(checkout: Path) -> None:
    """Turn a checkout into a release whose cluster's data today's release refuses."""
    file = checkout / "coord/core/state/log/feature_levels.py"
    table_end = "\nLEASE_SAFETY_LEVEL:"
    assert table_end in file.read_text()
    level = f'FEATURE_LEVELS[{LATEST_FEATURE_LEVEL + 1}] = FeatureLevel("the next release", frozenset(), frozenset())'
    file.write_text(file.read_text().replace(table_end, f"{level}\n{table_end}"))


def prometheus_settings(host: str) -> str:
    """Return the `prometheus.yml` of the guide to monitoring, with short intervals, for three members on one host."""
    (text,) = [each.text for each in examples_in("coord/docs/guides/monitoring.md") if each.language == "yaml"]
    return re.sub(r"10\.0\.0\.(\d):2381", rf"{host}:238\1", text).replace("15s", "2s")


def test_each_block_is_part_of_the_script() -> None:
    tested = [text for section in CHECKS for _, text in blocks(PAGE, section)]

    assert tested == [example.text for example in examples_in(PAGE)]


@pytest.mark.slow
@pytest.mark.e2e
@pytest.mark.needs("uv", "prometheus", "curl")
@pytest.mark.timeout(TEST_TIMEOUT + 60)
def test_no_write_is_lost_from_installation_to_replacement(
    install: Callable[[str], Environment], tmp_path: Path
) -> None:
    """A client writes and holds a lock all the time. Member 2 is lost before member 4 replaces it."""
    check_out(tmp_path / "old", __version__)
    check_out(tmp_path / "new", NEXT_RELEASE)
    add_feature_level(tmp_path / "new")
    uv("export", "--frozen", "--no-hashes", "--no-emit-workspace", "--output-file", tmp_path / "versions")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("COORD_", "PYTHON"))} | {
        "PATH": f"{install(FULL_INSTALLATION)['PATH']}:{os.environ['PATH']}",
        "UV_PYTHON": sys.executable,
        "UV_CONSTRAINT": str(tmp_path / "versions"),
        "WRITER": str(Path(__file__).with_name("writer.py")),
    }
    script = "".join(decode_commands(section) + checks for section, checks in CHECKS.items())
    script += re.sub(r"\{ coord serve .* \}", "start 4", replacement()) + AFTER_REPLACEMENT
    script += first_steps_of_security()
    host = f"{new_network()}.1"
    (tmp_path / "prometheus.yml").write_text(prometheus_settings(host))

    run_script((FUNCTIONS + script).replace("127.0.0.1", host), environment, tmp_path, TEST_TIMEOUT)


@pytest.mark.needs("bash")
@pytest.mark.parametrize("failing", ["check", "stop"])
def test_upgrade_loop_says_where_it_has_stopped(tmp_path: Path, failing: str) -> None:
    """The commands of the loop are replaced by functions, of which one fails for member 2."""
    functions = f"""
check() {{ true; }}; ready() {{ true; }}; stop() {{ true; }}; start() {{ echo "started $1"; }}
{failing}() {{ [[ $* != *2* ]]; }}
ln() {{ true; }}; coord() {{ true; }}
"""
    script = functions + decode_commands("Rolling upgrade").replace("current/bin/coord", "check")

    run_script(script, shell_environment(), tmp_path)

    assert (tmp_path / "output").read_text().splitlines() == ["started 1", "the upgrade has stopped at member 2"]
