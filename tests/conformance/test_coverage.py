"""The suite covers every policy, and asserts each of its exemptions."""

import re
from pathlib import Path

import pytest

from coord_protocol.policies import Policy, parse_policy
from tests.conformance.exemptions import Exemption
from tests.conformance.kinds import KINDS

SUITE = Path(__file__).parent


def test_each_policy_has_a_kind() -> None:
    with pytest.raises(ValueError, match="is not a policy") as refusal:
        parse_policy("unknown")
    offered = str(refusal.value).partition("use one of ")[2].split(", ")

    assert sorted(kind.policy or str(Policy()) for kind in KINDS) == sorted(offered)


def test_each_exemption_applies_to_a_kind_and_is_asserted_by_a_rule() -> None:
    source = "".join(path.read_text() for path in SUITE.glob("test_*.py"))

    assert set(re.findall(r"Exemption\.([A-Z_]+)\.covers", source)) == set(Exemption.__members__)
    assert all(any(map(exemption.covers, KINDS)) for exemption in Exemption)
