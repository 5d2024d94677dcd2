"""`coord member add` and `replace` wait until the new member has applied the log."""

from dataclasses import replace

import pytest
import trio.testing

from coord.cli.servers.member import await_log
from coord.core.status import ServerStatus
from coord_protocol.address import Address
from coord_protocol.errors import ConnectionLost
from tests import statuses

BEHIND = replace(statuses.LEADER, member=4, applied_index=10)


@pytest.mark.parametrize(
    "last",
    [
        pytest.param(replace(BEHIND, applied_index=100), id="applied"),
        pytest.param(replace(BEHIND, leader=None), id="no leader"),
        pytest.param(replace(BEHIND, member=5), id="another member"),
        pytest.param(None, id="no answer"),
    ],
)
async def test_wait_lasts_while_the_member_applies_the_log(
    last: ServerStatus | None, autojump_clock: trio.testing.MockClock
) -> None:
    unread = iter([BEHIND, BEHIND, last])

    async def read(address: Address) -> ServerStatus:
        if (status := next(unread)) is None:
            raise ConnectionLost
        return status

    answer = await await_log(4, Address("a", 1), 100, read)

    assert (answer.status, list(unread)) == (last, [])
