"""The log's lines about the cluster's members."""

import logging

import pytest

from coord.core.raft.membership import Configuration, Membership
from coord.core.raft.types import Index, MemberId
from coord.server.configuration.settings import Settings
from coord.server.logs.membership_log import MembershipLog
from coord_protocol.address import Address


def test_other_addresses_get_no_advice_that_would_harm_a_clone(caplog: pytest.LogCaptureFixture) -> None:
    settings = Settings(members={1: Address("a", 1), 2: Address("b", 1)})

    with caplog.at_level(logging.INFO, "coord.server"):
        MembershipLog(settings).on_membership(Membership(Index(5), Configuration((MemberId(1), MemberId(2)))))

    assert "[members] differs" in caplog.messages[-1]
    assert "member move" not in caplog.messages[-1]


def test_advice_after_a_removal_allows_for_a_member_that_was_added_again(caplog: pytest.LogCaptureFixture) -> None:
    membership_log = MembershipLog(Settings())
    membership_log.on_membership(Membership(Index(5), Configuration((MemberId(1), MemberId(2)))))

    membership_log.on_membership(Membership(Index(9), Configuration((MemberId(2),))))

    assert "added again and is catching up; otherwise stop it" in caplog.messages[-1]
