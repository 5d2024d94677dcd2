"""Run the commands of coord/README.md that start, change and replace servers.

They run once, because the members would remember the changes of the first run in the second.
"""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.docs.reader import MARKDOWN, ROOT, Environment, blocks, examples_in, installations, run_script
from tests.zookeeper_import.writing import OPEN, SnapshotFile, log_file

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(240)]

PAGE = "coord/README.md"

# Checks to run after each part. A failed command ends the script.
CHECKS = {
    "": """
until coord create /kept 'before' 2>/dev/null; do sleep 0.1; done
coord create -p /queue/n- --sequence > first
""",
    "Grow": """
coord member list --json | grep -q '"4": {[^}]*"part": "voter"'
coord get /kept --servers 127.0.0.1:6004 | grep -qx before
""",
    "Replace": """
coord member list --json > members
grep -q '"5": {[^}]*"part": "voter"' members
if grep -q '"[24]": {' members; then false; fi
grep -q '"leader": 3' members
""",
    "Back up": """
coord create -p /queue/n- --sequence > second
until [ "$(coord get /kept --servers 127.0.0.1:6011)" = before ]; do sleep 0.1; done
coord create /queue/n- --sequence --servers 127.0.0.1:6011 > third
[[ $(cat first) < $(cat second) && $(cat second) < $(cat third) ]]
""",
    "Prove": """
coord prove "$(cat next-head)" --zxid "$(coord stat /kept --json | grep -o '"mzxid": [0-9]*' | cut -d' ' -f2)"
{ coord prove "$(cat head)" --servers 127.0.0.1:6011 2>&1 || true; } | grep 'Error: the history up to'
""",
    "Recover": """
until [ "$(coord get /kept --servers 127.0.0.1:6021)" = before ]; do sleep 0.1; done
""",
}
BEFORE = {"Recover": "for server in $(jobs -p); do kill -9 $server; done; wait || true\n"}


@pytest.mark.needs("uv")
def test_cluster_of_three_machines(install: Callable[[str], Environment], network: str, tmp_path: Path) -> None:
    """Each machine is a loopback address."""
    (_, once), (_, each) = blocks(PAGE, "A cluster of three")
    (command,) = installations(PAGE)
    starts = [
        each.replace("n=1", f"n={machine}").replace("/var/lib/coord", f"data{machine}").rstrip() + " &\n"
        for machine in (1, 2, 3)
    ]
    check = "until coord status --servers 10.0.0.1:2181 | grep -c follower | grep -qx 2; do sleep 0.1; done"
    script = "".join([once.replace(command, ""), *starts, check])

    run_script(script.replace("10.0.0", network), install(command), tmp_path)


@pytest.mark.needs("uv")
def test_operations(install: Callable[[str], Environment], network: str, tmp_path: Path) -> None:
    found = blocks(PAGE, "Operations")
    assert [title for title, _ in found] == list(CHECKS)
    assert all(text.count("\n") <= 10 for _, text in found), "ten lines each"
    script = "".join(f"{BEFORE.get(title, '')}{text}{CHECKS[title]}" for title, text in found)

    run_script(script.replace("127.0.0.1", f"{network}.1"), install(installations(PAGE)[0]), tmp_path)


@pytest.mark.needs("uv")
def test_import_from_zookeeper(install: Callable[[str], Environment], network: str, tmp_path: Path) -> None:
    ((_, command),) = blocks(PAGE, "Moving from ZooKeeper")
    snapshot = SnapshotFile(acls={1: OPEN}).znode("/", acl=1).znode("/kept", b"before", acl=1)
    data = tmp_path / "zookeeper" / "version-2"
    data.mkdir(parents=True)
    (data / "snapshot.0").write_bytes(snapshot.finished())
    (data / "log.1").write_bytes(log_file())
    serve = f"coord serve --data coord --client {network}.1:2181 &\n"
    check = f"""until [ "$(coord get /kept --servers {network}.1:2181)" = before ]; do sleep 0.1; done"""

    run_script(command.replace("/var/lib/", "") + serve + check, install(installations(PAGE)[0]), tmp_path)


def test_no_other_shell_block_is_left_out() -> None:
    """Commands with `uv run` are for developers: the tiers of tests, and what takes minutes."""
    sections = ("A cluster of three", "Operations", "Moving from ZooKeeper")
    tested = {text for section in sections for _, text in blocks(PAGE, section)}
    tested |= {example.text for example in examples_in("coord/PRODUCTION.md")}  # see `test_production.py`
    for name in ("security", "tls", "sasl"):  # see `test_security.py`
        tested |= {example.text for example in examples_in(f"coord/docs/guides/{name}.md")}
    for name in ("from-zookeeper", "zookeeper-settings", "deployment"):  # see `test_migration.py`, `test_deployment.py`
        tested |= {example.text for example in examples_in(f"coord/docs/guides/{name}.md")}
    tested.add(examples_in("coord/docs/guides/applications/celery.md")[0].text)  # see `tests/apps`
    left_out = [
        f"{page.relative_to(ROOT)}:{example.line}"
        for page in MARKDOWN
        for example in examples_in(str(page))
        if example.language == "sh" and example.text not in tested
        if not example.text.startswith(("pip install ", "uv run "))
    ]

    assert left_out == []
