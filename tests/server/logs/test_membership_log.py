"""What a server logs about its membership."""

import logging

import pytest

from coord.core.raft.membership import Configuration, Membership
from coord.core.raft.types import Index, MemberId
from coord.server.configuration.settings import Settings
from coord.server.logs.membership_log import MembershipLog
from coord_protocol.address import Address


@pytest.mark.parametrize(
    ("members", "line"),
    [
        ((1,), "member 1 is a cluster of its own, because it was first started without --join"),
        ((1, 2), "this member has already joined: --join is not needed any more"),
    ],
)
def test_join_has_no_effect_on_a_member(members: tuple[int, ...], line: str, caplog: pytest.LogCaptureFixture) -> None:
    settings = Settings(id=1, join=Address("127.0.0.1", 7001))
    caplog.set_level(logging.INFO)
    MembershipLog(settings).on_membership(Membership(Index(5), Configuration(tuple(map(MemberId, members)))))
    assert line in caplog.text
