"""`coord member` waits while a member copies the history."""

from dataclasses import replace

import pytest
import trio.testing

from coord.cli.common.survey import StatusAnswer
from coord.cli.servers.member import await_history
from coord_protocol.address import Address
from coord_protocol.errors import ConnectionLost
from coord_protocol.status import HistoryCopy, HistoryStatus, ServerStatus
from tests import statuses

RUNNING, STALLED, DONE = HistoryCopy.RUNNING, HistoryCopy.STALLED, HistoryCopy.DONE
ADDRESS = Address("a", 1)


@pytest.mark.parametrize(
    ("states", "may_wait", "warns"),
    [
        ([DONE], False, False),
        ([RUNNING], False, True),
        ([RUNNING, RUNNING, DONE], True, False),
        ([RUNNING, STALLED], True, True),
        ([RUNNING, None], True, True),
    ],
)
async def test_command_waits_for_the_copy_or_warns(
    states: list[HistoryCopy | None],
    may_wait: bool,
    warns: bool,
    capsys: pytest.CaptureFixture[str],
    autojump_clock: trio.testing.MockClock,
) -> None:
    """The state None stands for a member that does not answer."""
    unread = iter(states)

    async def read(address: Address) -> ServerStatus:
        if (state := next(unread)) is None:
            raise ConnectionLost
        return replace(statuses.LEADER, member=4, history=HistoryStatus(copy=state))

    await await_history(4, StatusAnswer(ADDRESS, await read(ADDRESS)), read, may_wait)

    assert list(unread) == []
    assert ("warning" in capsys.readouterr().err) == warns
