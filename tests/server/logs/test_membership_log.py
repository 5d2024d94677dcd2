"""The log's lines about the cluster's members."""

import logging

import pytest

from coord.core.raft.membership import Configuration, Membership
from coord.core.raft.types import Index, MemberId
from coord.server.configuration.settings import Settings
from coord.server.logs.membership_log import MembershipLog
from coord_protocol.address import Address


def test_advice_about_other_addresses_excludes_clones(caplog: pytest.LogCaptureFixture) -> None:
    settings = Settings(members={1: Address("a", 1), 2: Address("b", 1)})

    with caplog.at_level(logging.INFO, "coord.server"):
        MembershipLog(settings).on_membership(Membership(Index(5), Configuration((MemberId(1), MemberId(2)))))

    assert "if this server is a clone, do not" in caplog.messages[-1]
