"""Each statement of SECURITY.md names a test, its commands work, and the numbers in its table of limits are right.

A statement is an item of a bulleted list, or a row of a table. Paragraphs and numbered steps give reasons and advice.
"""

import os
import re
import sys
from dataclasses import asdict
from pathlib import Path

import pytest

from coord.local.ports import free_ports
from coord.server.configuration.settings import Limits
from coord.server.network.admission import MAX_HANDSHAKES
from coord.tree import acl, commands, leases, system
from coord_protocol import multi, paths, policies, records
from tests.docs.reader import BLOCK, ROOT, examples_in, run_script

PAGE = BLOCK.sub("", (ROOT / "coord" / "SECURITY.md").read_text())

TEST = re.compile(r"`(tests/[\w/]+\.py)::(\w+)`")
ITEM = re.compile(r"^[*-] .*(?:\n .*)*", re.MULTILINE)
ROW = re.compile(r"^\|(?!-).*$(?!\n\|-)", re.MULTILINE)  # neither a table's head nor the line below it

UNITS = {"": 1, "bytes": 1, "MiB": 1 << 20, "GiB": 1 << 30, "days": 24 * 3600 * 1000}


def statements_without_a_test(page: str) -> list[str]:
    return [statement for statement in (*ITEM.findall(page), *ROW.findall(page)) if not TEST.search(statement)]


def missing_tests(page: str) -> list[str]:
    def exists(file: str, name: str) -> bool:
        source = (ROOT / file).read_text() if (ROOT / file).is_file() else ""
        return name.startswith("test_") and bool(re.search(rf"^(async )?def {name}\(", source, re.MULTILINE))

    return [f"{file}::{name}" for file, name in TEST.findall(page) if not exists(file, name)]


def test_each_statement_names_a_test() -> None:
    assert statements_without_a_test(PAGE) == []


def test_each_named_test_exists() -> None:
    assert missing_tests(PAGE) == []
    assert len(TEST.findall(PAGE)) == PAGE.count("::test_"), "expected `tests/FOLDER/FILE.py::NAME` in backticks"


def test_untested_statements_are_found() -> None:
    """Ensures that the two tests above can fail."""
    gone = "tests/docs/test_security.py::test_gone"
    page = f"Advice.\n\n* One\n  claim.\n* Tested.\n  - `{gone}`\n\n| head |\n|---|\n| claim |\n| `{gone}` |\n"

    assert statements_without_a_test(page) == ["* One\n  claim.", "| claim |"]
    assert missing_tests(page) == [gone, gone]


def test_table_of_limits_matches_the_code() -> None:
    """The table has each setting of `[limits]`."""
    settings = {f"limits.{name}": value for name, value in asdict(Limits()).items()}
    limits = settings | {"MAX_HANDSHAKES": MAX_HANDSHAKES}
    for module in acl, commands, leases, multi, paths, policies, records, system:
        limits |= vars(module)
    table = PAGE.partition("\n## Limits\n")[2].partition("\n#")[0]
    rows = re.findall(r"^\|[^|]+\| ([\d,]+) ?(\w*) \| `([\w.]+)` \|", table, re.MULTILINE)

    assert len(rows) == len(ROW.findall(table))
    for number, unit, name in rows:
        assert int(number.replace(",", "")) * UNITS[unit] == limits[name], name
    assert settings.keys() <= {name for _, _, name in rows}


@pytest.mark.ci
@pytest.mark.e2e
@pytest.mark.needs("openssl")
def test_commands_of_the_page_close_a_cluster_and_set_up_a_tenant(tmp_path: Path) -> None:
    blocks = [example.text for example in examples_in("coord/SECURITY.md") if example.language == "sh"]
    superuser, tenant, as_tenant, close_root, repair, close_session = blocks
    script = f"""
        refused() {{ "$@" && return 1; [ $? = 4 ]; }}
        {superuser}
        echo secret > ann-password
        coord serve --client $COORD_SERVERS --data data --super-digest-file super-digest &
        coord ls / --timeout 30
        {close_root}
        {tenant}
        {as_tenant}
        coord acl set /tenant world:anyone:
        (unset COORD_AUTH; {repair})
        coord lock /tenant/lock -- sh -c 'coord session list --json > list; mv list sessions; sleep 60' &
        until [ -e sessions ]; do sleep 0.05; done
        id=$(cut -d '"' -f 4 sessions)
        unset COORD_AUTH COORD_DEFAULT_ACL
        {close_session}
        refused coord create /tenant/report/mine
    """
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"

    run_script(script, os.environ | {"PATH": path, "COORD_SERVERS": f"127.0.0.1:{free_ports(1)[0]}"}, tmp_path, 40)
