"""The diagnosis of a cluster's quorum, from the statuses of the servers that answer."""

from collections.abc import Mapping
from dataclasses import asdict, replace
from typing import Any

import pytest

from coord.cli.common.diagnosis import diagnose, find_leader
from coord.core.status import MemberStatus, Part, Role, ServerStatus
from coord.server.peers.handshake import AuthFailure
from tests import statuses

LINKED = MemberStatus(client="", peer="peer:1", part=Part.VOTER, is_linked=True, silent_ms=10)
DOWN = MemberStatus(client="", peer="peer:1", part=Part.VOTER, link_problem="Connection refused")
FROZEN = replace(LINKED, client="client:1", silent_ms=5000)
WRONG_CA = replace(DOWN, link_problem=AuthFailure.TLS.value)
LEARNER = replace(LINKED, part=Part.LEARNER)


def status(member: int, others: Mapping[int, MemberStatus], leader: int | None = None, **changes: Any) -> ServerStatus:
    role = Role.CANDIDATE if leader is None else Role.LEADER if leader == member else Role.FOLLOWER
    members = {member: replace(LINKED, is_linked=False), **others}
    return replace(statuses.LEADER, member=member, role=role, leader=leader, members=members, **changes)


@pytest.mark.parametrize(
    ("answers", "summary", "words"),
    [
        ([status(1, {2: DOWN, 3: DOWN})], "quorum lost: 1 of 3 members runs", "start at least 1 of members 2 and 3"),
        ([status(1, {2: DOWN, 3: DOWN})], "quorum lost: 1 of 3 members runs", "coord restore"),
        ([status(1, {2: DOWN, 3: DOWN}, leader=1)], "quorum lost: 1 of 3 members runs", "coord restore"),
        ([status(1, {2: DOWN, 3: DOWN}, last_index=0)], "quorum lost: 1 of 3 members runs", "start members 2 and 3"),
        (
            [status(1, {2: LINKED, 3: DOWN}, last_index=0)],
            "no leader: 2 of 3 members run, but none is elected",
            "start member 3",
        ),
        ([status(1, {2: FROZEN, 3: DOWN})], "quorum lost: 1 of 3 members runs", "member 2 keeps its links"),
        ([status(1, {2: FROZEN, 3: FROZEN})], "quorum lost: 1 of 3 members runs", "next: resume or restart at least 1"),
        ([status(1, {2: DOWN, 3: DOWN, 4: LEARNER})], "quorum lost: 1 of 3 members runs", "member 4 is a learner"),
        ([status(1, {2: LINKED, 3: DOWN, 4: DOWN, 5: DOWN})], "quorum lost: 2 of 5 members run", "member 2 runs"),
        (
            [status(1, {2: DOWN, 3: replace(DOWN, part=Part.LEAVING), 4: LINKED}, outgoing_voters=(1, 2, 3))],
            "quorum lost: 1 of 3 members runs",
            "a majority of members 1, 2 and 3, and of members 1, 2 and 4",
        ),
        (
            [status(1, {2: WRONG_CA, 3: WRONG_CA})],
            "no leader: 3 of 3 members run, but none is elected",
            "repair the links",
        ),
        (
            [status(1, {2: LINKED, 3: DOWN}), status(2, {1: LINKED, 3: DOWN}, has_lost_data=True)],
            "no leader: 2 of 3 members run, but none is elected",
            "next: start member 3",
        ),
        (
            [status(1, {2: LINKED, 3: LINKED}, has_lost_data=True), status(2, {1: LINKED}, has_lost_data=True)],
            "no leader: 3 of 3 members run, but none is elected",
            "most members have lost data",
        ),
        ([status(1, {2: DOWN, 3: DOWN}, is_disk_full=True)], "quorum lost: 1 of 3 members runs", "member 1 is full"),
        ([replace(status(4, {}), members={})], "no leader: member 4 has not joined a cluster yet", "coord member add"),
    ],
)
def test_outage_is_explained(answers: list[ServerStatus], summary: str, words: str) -> None:
    diagnosis = diagnose(answers)

    assert (diagnosis.leader, diagnosis.summary) == (None, summary)
    assert words in "\n".join(diagnosis.lines())


@pytest.mark.parametrize(
    ("answers", "tolerated", "words"),
    [
        ([status(1, {2: LINKED, 3: LINKED}, 1)], 1, ""),
        ([status(2, {1: LINKED, 3: LINKED}, 1)], 1, ""),
        ([status(1, {2: LINKED, 3: DOWN, 4: LEARNER}, 1)], 0, "start member 3"),
        ([status(1, {2: LINKED, 3: FROZEN}, 1)], 0, "does not hear from member 3"),
        ([status(1, {2: LINKED, 3: LINKED, 4: LINKED, 5: DOWN}, 1)], 1, "start member 5"),
        ([status(1, {2: LINKED, 3: LINKED}, 1), status(2, {}, 1, has_lost_data=True)], 0, "restored member 2"),
        ([status(1, {2: LINKED, 3: LINKED}, 1), status(2, {}, 1, hung_disk_s=25.0)], 0, "disk of member 2 hangs"),
        ([status(1, {2: LINKED, 3: LINKED}, 1), status(2, {}, 1, is_disk_full=True)], 0, "disk of member 2 is full"),
    ],
)
def test_only_intact_voters_that_follow_the_leader_add_tolerance(
    answers: list[ServerStatus], tolerated: int, words: str
) -> None:
    diagnosis = diagnose(answers)

    assert (diagnosis.leader, diagnosis.tolerated_failures) == (1, tolerated)
    assert len(diagnosis.remedies) == bool(words)
    assert words in "".join(diagnosis.remedies)


def test_summary_says_that_most_disks_are_full() -> None:
    answers = [status(1, {2: LINKED, 3: LINKED}, 1, is_disk_full=True), status(2, {}, 1, is_disk_full=True)]

    assert diagnose(answers).summary == "3 of 3 members run; writes that need space are refused"


def test_leader_is_that_of_highest_term_unless_it_has_stepped_down() -> None:
    """A member that was partitioned may still report the old leader."""
    assert find_leader([status(1, {}, 1, term=2), status(2, {}, 2, term=3)]) == 2
    assert find_leader([status(1, {}, None), status(2, {}, 1)]) is None


def test_diagnosis_keeps_the_keys_that_scripts_read_from_status() -> None:
    assert set(asdict(diagnose({}))) == {"summary", "leader", "tolerated_failures", "details", "remedies"}
