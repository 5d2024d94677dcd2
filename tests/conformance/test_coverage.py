"""The suite covers every policy, and its exemptions are the exceptions in the documentation."""

import re
from pathlib import Path

import pytest

from coord_protocol.errors import LocalProtocolError
from coord_protocol.policies import Policy, parse_policy
from tests.conformance.exemptions import Exemption
from tests.conformance.kinds import KINDS
from tests.docs.reader import ROOT

PAGE = ROOT / "coord/docs/guarantees/subtrees.md"
SUITE = Path(__file__).parent


def rows_below(heading: str) -> list[list[str]]:
    """Return the cells of the table in a section of the page, without its header."""
    section = PAGE.read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return [line.strip("| ").split(" | ") for line in section.splitlines() if line.startswith("| ")][1:]


def test_each_policy_has_a_kind() -> None:
    with pytest.raises(LocalProtocolError) as refusal:
        parse_policy("unknown")
    offered = str(refusal.value).partition("use one of ")[2].split(", ")

    assert sorted(kind.policy or str(Policy()) for kind in KINDS) == sorted(offered)


def test_exemptions_are_the_documented_exceptions() -> None:
    documented = [(subject, *re.findall("`(.+?)`", policies)) for subject, policies, _ in rows_below("Exceptions")]

    assert documented == [exemption.value for exemption in Exemption]


def test_each_exemption_applies_to_a_kind_and_is_asserted_by_a_rule() -> None:
    source = "".join(path.read_text() for path in SUITE.glob("test_*.py"))

    assert set(re.findall(r"Exemption\.([A-Z_]+)\.covers", source)) == set(Exemption.__members__)
    assert all(any(map(exemption.covers, KINDS)) for exemption in Exemption)


def test_documented_rules_name_all_modules_of_the_suite() -> None:
    named = {module for *_, tests in rows_below("Rules") for module in re.findall("`(.+?)`", tests)}

    assert named == {path.name for path in SUITE.glob("test_*.py")} - {Path(__file__).name}
