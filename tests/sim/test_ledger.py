"""Tests of the checks for exactly-once and ordered writes, with the queue workload."""

import pytest

from coord.testing.sim.violation import Violation
from tests.sim.consistency.ledger import Ledger


def ledger() -> Ledger:
    """Return a ledger for one connection that has sent a, b and c. Only b is acknowledged."""
    made = Ledger()
    for payload in "abc":
        made.sent(client=1, connection=1, payload=payload)
    made.acknowledged("b", "/q/1")
    return made


@pytest.mark.parametrize(
    "found",
    [{"/q/0": "a", "/q/1": "b"}, {"/q/0": "a", "/q/1": "b", "/q/5": "c"}],
    ids=["the lost one did not happen", "the lost one happened"],
)
def test_lost_request_may_or_may_not_be_applied(found: dict[str, str]) -> None:
    ledger().judge_queue(found)


@pytest.mark.parametrize(
    ("found", "rule"),
    [
        ({"/q/0": "a"}, "acknowledged writes survive"),
        ({"/q/0": "a", "/q/2": "b"}, "acknowledged writes survive"),
        ({"/q/0": "a", "/q/1": "b", "/q/2": "b"}, "exactly once"),
        ({"/q/1": "b", "/q/2": "c"}, "a prefix of a connection's requests is applied"),
        ({"/q/2": "a", "/q/1": "b"}, "FIFO client order"),
    ],
)
def test_violations_name_the_broken_rule(found: dict[str, str], rule: str) -> None:
    with pytest.raises(Violation, match=rule):
        ledger().judge_queue(found)


def test_refused_request_has_no_effect() -> None:
    made = ledger()
    made.refused("c", -112)
    made.judge_queue({"/q/0": "a", "/q/1": "b"})

    with pytest.raises(Violation, match="refused with -112"):
        made.judge_queue({"/q/0": "a", "/q/1": "b", "/q/2": "c"})


def test_old_connection_must_not_write_after_new_one() -> None:
    """A delayed request on the old connection of a moved session must be refused."""
    made = ledger()
    made.sent(client=1, connection=2, payload="d")
    made.judge_queue({"/q/0": "a", "/q/1": "b", "/q/2": "d"})

    with pytest.raises(Violation, match="no write of an old connection"):
        made.judge_queue({"/q/0": "a", "/q/1": "b", "/q/3": "c", "/q/2": "d"})
