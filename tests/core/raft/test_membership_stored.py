"""Configurations in snapshots, in compacted logs, and in messages (Raft paper, sections 6 and 7)."""

import pytest
from msgspec.structs import replace

from coord.core.raft import (
    UNKNOWN_MEMBERSHIP,
    EntryBatch,
    HardState,
    MalformedMessage,
    MemberId,
    MemberInfo,
    Membership,
    Stored,
    Term,
)
from coord.core.raft.membership import encode_configuration
from coord.core.raft.types import Index
from tests.core.raft.members import build_append, build_configuration, entry, initial_member
from tests.core.raft.texts import append, follower, place, save
from tests.server.peers.frames import transmitted

ONE, TWO, THREE, FOUR, FIVE, SIX, SEVEN = (MemberId(number) for number in range(1, 8))

# Snapshots and logs.


def test_installed_snapshot_contains_configuration() -> None:
    """The whole configuration, including outgoing voters and learners (etcd-io/raft a424e5b)."""
    raft = follower("1/1")
    raft.step(ONE, build_append("1/1", entry("1/2", build_configuration(1, 2))), 0.1)
    joint = build_configuration(2, 4, 5, outgoing=(1, 2, 3), learners=(7,))

    assert raft.install(place("1/9"), Membership(Index(8), joint))

    assert raft.log.memberships == [Membership(Index(8), joint)]
    assert raft.configuration == joint


def test_snapshot_without_configuration_uses_initial_one() -> None:
    """Until the first change, no log contains a configuration."""
    raft = follower("1/1")
    raft.step(ONE, build_append("1/1", entry("1/2", build_configuration(1, 2))), 0.1)

    assert raft.install(place("2/9"), UNKNOWN_MEMBERSHIP)

    assert raft.configuration == build_configuration(1, 2, 3)


def test_compaction_keeps_configuration_in_effect() -> None:
    """A later truncation may need it."""
    raft = follower("1/1")
    raft.step(
        ONE,
        build_append(
            "1/1",
            entry("1/2", build_configuration(1, 2)),
            entry("1/3", build_configuration(1, 2, learners=(4,))),
            commit=2,
        ),
        0.1,
    )
    save(raft)
    raft.snapshot_saved(place("1/2"))

    raft.compact(Index(2))
    assert raft.configuration == build_configuration(1, 2, learners=(4,))
    raft.step(TWO if raft.member != TWO else THREE, append("1/2", "2/3", term=2), 0.2)

    assert raft.configuration == build_configuration(1, 2)


def test_restart_ignores_configurations_older_than_snapshot() -> None:
    """The log is compacted independently of snapshots: older configurations in it are ignored."""
    newest = Membership(Index(3), build_configuration(1, 2, learners=(4,)))
    log = [
        entry("1/1", build_configuration(1, 2, 3, 5, outgoing=(1, 2, 3))),
        entry("1/2", build_configuration(1, 2, 3, 5)),
        entry("1/3", newest.configuration),
    ]
    disk = Stored(HardState(Term(1), None), log, place("0/0"), place("1/3"), newest)

    raft = initial_member(disk)

    assert raft.log.memberships == [newest]
    assert raft.configuration == newest.configuration


# Messages.


def test_codec_round_trips_configuration() -> None:
    message = build_append(
        "1/1",
        entry("1/2", build_configuration(1, 2, outgoing=(1, 2, 3), learners=(3, 4))),
        EntryBatch(Index(3), 2, Term(1), b"xy"),
    )

    assert transmitted(message) == message


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"nonsense",
        encode_configuration(build_configuration()),
        encode_configuration(build_configuration(2, 1)),
        encode_configuration(build_configuration(1, 1)),
        encode_configuration(build_configuration(0, 1)),
        encode_configuration(build_configuration(1, learners=(1,))),
        encode_configuration(build_configuration(1, outgoing=(2, 1))),
        encode_configuration(replace(build_configuration(1), infos=(MemberInfo(TWO, "h:1"),))),
        encode_configuration(replace(build_configuration(1), infos=(MemberInfo(ONE, "h:1"), MemberInfo(ONE, "h:2")))),
    ],
)
def test_decoder_rejects_malformed_configuration(data: bytes) -> None:
    """`Raft` assumes that received configurations are valid."""
    message = build_append("1/1", EntryBatch(Index(2), 1, Term(1), data, True))

    with pytest.raises(MalformedMessage):
        transmitted(message)
