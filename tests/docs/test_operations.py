"""Run the commands of the guides that start, change, restore and recover servers.

They run once, because the members would remember the changes of the first run in the second.
"""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.docs.reader import Environment, blocks, installations, run_script, shell_blocks

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(360)]

GUIDES = "coord/docs/guides"

FUNCTIONS = """
has_kept() { until [ "$(coord get /kept --servers 127.0.0.1:$1)" = before ]; do sleep 0.1; done; }
is_voter() { coord member list --json > list.json; grep -q "\\"$1\\": {[^}]*\\"part\\": \\"voter\\"" list.json; }
is_gone() { coord member list --json > list.json; ! grep -q "\\"$1\\": {" list.json; }
has_two_followers() { until coord status --servers $1 | grep -c follower | grep -qx 2; do sleep 0.1; done; }
"""

# Each section with shell blocks, in the order of the script, and the commands to run after it. A failed command ends
# the script.
CHECKS = {
    ("production", "A cluster for practice"): """
until coord put --if-absent /kept 'before' 2>/dev/null; do sleep 0.1; done
coord put -p /queue/n- --sequence > first
""",
    ("members", "Add a learner"): "has_kept 6006; coord member list | grep learner; coord member remove 6\n",
    ("members", "Replace a failed member"): "is_gone 2; has_kept 6004\n",
    ("members", "Add a member"): "is_voter 5; has_kept 6005\n",
    ("members", "Remove a member"): "is_gone 5\n",
    ("members", "Move the leadership"): """
is_voter 4
grep -q '"leader": 3' list.json
""",
    ("history", "Erase a secret"): """
coord history /database-url --json > history.json
grep '"gap": {' history.json
if grep hunter2 history.json; then false; fi
""",
    ("backup", "Take a backup"): "coord put -p /queue/n- --sequence > second\n",
    ("backup", "Keep generations"): 'for generation in generations/*; do coord verify "$generation"; done\n',
    ("backup", "Restore a single server"): """
has_kept 6011
coord put /queue/n- --sequence --servers 127.0.0.1:6011 > third
[[ $(cat first) < $(cat second) && $(cat second) < $(cat third) ]]
coord rm -r --yes /queue
""",
    ("backup", "Undo a deletion"): 'coord get --stat "$(cat first)"\n',
    ("backup", "Restore a cluster"): "has_kept 6031; has_two_followers 127.0.0.1:6031\n",
    ("backup", "Prove that the log is unchanged"): """
zxid=$(coord get --stat /kept --json | grep -o '"mzxid": [0-9]*' | cut -d' ' -f2)
coord verify --log --head "$(cat next-head)" --zxid "$zxid"
{ coord verify --log --head "$(cat head)" --servers 127.0.0.1:6011 2>&1 || true; } | grep 'Error: the log up to'
for server in $(jobs -p); do kill -9 $server; done; wait || true
""",
    ("backup", "Rebuild a cluster"): "has_kept 6021; has_two_followers 127.0.0.1:6021\n",
}


def commands_of(guide: str, section: str) -> list[str]:
    """Return the text of each shell block in a section of a guide."""
    return [text for _, text in blocks(f"{GUIDES}/{guide}.md", section)]


@pytest.mark.needs("uv")
@pytest.mark.slow
def test_operations(install: Callable[[str], Environment], network: str, tmp_path: Path) -> None:
    assert all(commands_of(*section) for section in CHECKS)
    script = FUNCTIONS + "".join("".join(commands_of(*section)) + checks for section, checks in CHECKS.items())

    run_script(script.replace("127.0.0.1", f"{network}.1"), install(installations("README.md")[0]), tmp_path, 300)


def test_each_shell_block_of_these_guides_is_run() -> None:
    """`test_production.py` runs the other blocks of the production guide, and `test_busy_application.py` runs the block
    that brings back a subtree."""
    sections = [section for section in CHECKS if section[0] != "production"]
    tested = {text for section in sections for text in commands_of(*section)}
    tested |= {*commands_of("history", "Bring back a deleted subtree")}

    assert {text for guide, _ in sections for text in shell_blocks(f"{GUIDES}/{guide}.md")} == tested
