"""Run the shell blocks of the production guide as they stand, while a client writes and holds a lock."""

import os
import shutil
import sys
from pathlib import Path

import pytest

from coord.version import __version__
from tests.docs.reader import ROOT, blocks, examples_in, run_script, uv
from tests.packaging.processes import new_network

PAGE = "coord/docs/guides/production.md"
TEST_TIMEOUT = 400  # seconds for the whole script
NEXT_RELEASE = f"{__version__}.post1"

FUNCTIONS = """
eventually() { for _ in $(seq 300); do "$@" && return; sleep 0.2; done; echo "never true: $*"; false; }
has_result() { [[ $(curl -s http://$net.1:9090/api/v1/query --data-urlencode "query=$1") = *'"value"'* ]]; }
prometheus_shows() { eventually has_result "$1"; }
probe() { [ "$(curl -s -o /dev/null -w '%{http_code}' http://$net.$1:7000/health/$2)" = $3 ]; }
has_written() { (( $(wc -l < acknowledged) > $1 )); }
writes_go_on() { eventually has_written $(( $(wc -l < acknowledged) + 10 )); }
has_all() { coord ls /writes --servers $net.$1:2181 | sort > found; sort $2 | comm -23 - found | diff /dev/null -; }
fails() { ! "$@"; }
"""

# Commands to run after each section. A failed command ends the script.
CHECKS = {
    "Install": "export no_proxy='*'\n",
    "Create certificates and a password": "",
    "Configure the members": "",
    "Start": """
for n in 1 2 3; do grep 'linked to member .* with TLS' member$n.log; done
fails coord ls / --servers $net.1 --timeout 1
fails coord ls / --servers $net.1 --timeout 1 --tls-ca clients-ca.pem
""",
    "Connect": """
touch acknowledged
releases/old/bin/python "$WRITER" $net.1,$net.2,$net.3 >> acknowledged &
writer=$!
writes_go_on
""",
    "Monitor": f"""
prometheus_shows 'count(coord_info{{version="{__version__}"}}) == 3 and sum(coord_ready) == 3'
prometheus_shows 'synced_followers == 2'
cp acknowledged before-backup
""",
    "Back up": """
coord acl get /jobs/backup | grep '^digest:super:'
start 9; ready 9
has_all 9 before-backup
writes_go_on
fails has_all 9 acknowledged > /dev/null
stop 9
""",
    "Upgrade": f"""
prometheus_shows 'count(coord_info{{version="{NEXT_RELEASE}"}}) == 3'
prometheus_shows 'absent(ALERTS{{alertname=~"CoordDown|CoordMemberSilent"}})'
writes_go_on
eventually coord member transfer 2
""",
    "Lose a member": """
writes_go_on
probe 2 live 000
for n in 1 3; do eventually probe $n ready 200; done
prometheus_shows 'synced_followers == 1'
prometheus_shows "ALERTS{alertname='CoordDown', instance='$net.2:7000'}"
prometheus_shows 'ALERTS{alertname="CoordMemberSilent", peer="2"}'
fails coord doctor > findings
grep 'BAD *member 2 .*Connection refused' findings
coord status
coord member list | grep 'no link to member 2'
""",
    "Replace the member": """
prometheus_shows 'sum(coord_ready) == 3 and count(coord_info{member="4"}) and max(synced_followers) == 2'
prometheus_shows 'absent(ALERTS{alertname=~"CoordDown|CoordMemberSilent"})'
stop 1; writes_go_on  # the quorum needs the new member
touch finished; wait $writer
stop 3; eventually probe 4 ready 503; probe 4 live 200
start 1; start 3
for n in 1 3 4; do ready $n; has_all $n acknowledged; done
""",
    "End the rehearsal": "wait\n",
}


def check_out(directory: Path, release: str) -> None:
    """Copy the sources, with `release` as the server's version."""
    shutil.copytree(ROOT, directory, ignore=shutil.ignore_patterns(".*", "__pycache__", "tests"))
    version = directory / "coord" / "version.py"
    version.write_text(version.read_text().replace(__version__, release))


def test_each_block_is_part_of_the_script() -> None:
    tested = [text for section in CHECKS for _, text in blocks(PAGE, section)]

    assert tested == [example.text for example in examples_in(PAGE)]


@pytest.mark.slow
@pytest.mark.e2e
@pytest.mark.needs("uv", "prometheus", "openssl", "curl")
@pytest.mark.timeout(TEST_TIMEOUT + 60)
def test_no_write_is_lost_from_installation_to_replacement(tmp_path: Path) -> None:
    check_out(tmp_path / "old", __version__)
    check_out(tmp_path / "new", NEXT_RELEASE)
    uv("export", "--frozen", "--no-hashes", "--no-emit-workspace", "--output-file", tmp_path / "versions")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("COORD_", "PYTHON"))} | {
        "net": new_network(),
        "UV_PYTHON": sys.executable,
        "UV_CONSTRAINT": str(tmp_path / "versions"),
        "WRITER": str(Path(__file__).with_name("writer.py")),
    }
    script = "".join(text + checks for section, checks in CHECKS.items() for _, text in blocks(PAGE, section))

    run_script(FUNCTIONS + script, environment, tmp_path, TEST_TIMEOUT)
