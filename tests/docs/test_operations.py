"""Run the commands of the guides that start, change, restore and recover servers.

They run once, because the members would remember the changes of the first run in the second.
"""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.docs.reader import FULL_INSTALLATION, Environment, blocks, run_script, shell_blocks

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(360)]

GUIDES = "coord/docs/guides"

FUNCTIONS = """
at() { coord "${@:2}" --profile "$COORD_PROFILE" --servers 127.0.0.1:$1; }
has_kept() { until [ "$(at $1 get /shop/kept)" = before ]; do sleep 0.1; done; }
shop_reads_at() { coord get /kept --profile coord-cluster/apps/shop/profile.toml --servers 127.0.0.1:$1/shop; }
is_voter() { coord member list --json > list.json; grep -q "\\"$1\\": {[^}]*\\"part\\": \\"voter\\"" list.json; }
is_gone() { coord member list --json > list.json; ! grep -q "\\"$1\\": {" list.json; }
has_two_followers() { until coord status | grep -c follower | grep -qx 2; do sleep 0.1; done; }
has_members() { is_voter 1; is_gone 2; is_voter 3; is_voter 4; is_gone 5; }
stop_all() { for server in $(jobs -p); do kill -9 $server; done; wait || true; }
trial() { coord "$@" --profile trial/operator/profile.toml; }
"""

# Each section with shell blocks, in the order of the script, and the commands to run after it. A failed command ends
# the script.
CHECKS = {
    ("production", "Start a secure cluster"): """
third=$!
export COORD_PROFILE=$PWD/coord-cluster/operator/profile.toml
coord app add shop
coord put /kept before --profile coord-cluster/apps/shop/profile.toml
coord put -p /shop/orders/n- --sequence > first
kill $(jobs -p | sed -n 2p)
""",
    ("members", "Replace a failed member"): "is_gone 2; has_kept 2184; grep 2184/shop coord-cluster/apps/*/*.toml\n",
    ("members", "Add a member"): "is_voter 5; has_kept 2185\n",
    ("members", "Remove a member"): "is_gone 5\n",
    ("members", "Move the leadership"): """
is_voter 4
grep -q '"leader": 3' list.json
kill $third; wait $third
""",
    ("members", "Change the address of a member"): "has_kept 2187; shop_reads_at 2187\n",
    ("history", "Erase a secret"): """
coord history /database-url --json > history.json
grep '"gap": {' history.json
if grep hunter2 history.json; then false; fi
""",
    ("backup", "Take a backup"): "coord put -p /shop/orders/n- --sequence > second\n",
    ("backup", "Schedule and rotate backups"): 'for generation in generations/*; do coord verify "$generation"; done\n',
    ("backup", "Restore a single server"): """
until trial get /shop/kept; do sleep 0.1; done
trial put /shop/orders/n- --sequence > third
[[ $(cat first) < $(cat second) && $(cat second) < $(cat third) ]]
coord rm -r --yes /shop/orders
""",
    ("backup", "Undo a deletion"): 'coord get --stat "$(cat first)"\n',
    ("backup", "Prove that the log is unchanged"): """
{ trial verify --log --head "$(cat head)" 2>&1 || true; } | grep 'contradicts the head: the log up to'
stop_all
""",
    ("backup", "Restore a cluster"): """
has_kept 2184; has_two_followers; has_members; shop_reads_at 2187
stop_all; rm -r coord-cluster/member-[34]/data
""",
    (
        "backup",
        "Rebuild a cluster",
    ): "has_kept 2184; has_two_followers; has_members; rm trial/member-1/data/identity.json\n",
    ("backup", "A single server is damaged"): "until trial get /shop/kept; do sleep 0.1; done\n",
}


def decode_commands(guide: str, section: str) -> list[str]:
    """Return the text of each shell block in a section of a guide."""
    return [text for _, text in blocks(f"{GUIDES}/{guide}.md", section)]


@pytest.mark.needs("uv")
@pytest.mark.slow
def test_operations(install: Callable[[str], Environment], network: str, tmp_path: Path) -> None:
    assert all(decode_commands(*section) for section in CHECKS)
    script = FUNCTIONS + "".join("".join(decode_commands(*section)) + checks for section, checks in CHECKS.items())
    script = script.replace("for n in 1 2 3", "for n in 1 3 4")  # the restores follow the replacement of member 2
    environment = install(FULL_INSTALLATION)

    run_script(script.replace("127.0.0.1", f"{network}.1"), environment, tmp_path, 300)


def test_each_shell_block_of_these_guides_is_run() -> None:
    """`test_production.py` runs the other blocks of the production guide, and `test_busy_application.py` runs the block
    that brings back a subtree."""
    sections = [section for section in CHECKS if section[0] != "production"]
    tested = {text for section in sections for text in decode_commands(*section)}
    tested |= {*decode_commands("history", "Bring back a deleted subtree")}

    assert {text for guide, _ in sections for text in shell_blocks(f"{GUIDES}/{guide}.md")} == tested
