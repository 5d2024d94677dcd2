"""`coord member` waits while a member copies the history."""

from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from typing import Any

import pytest
import trio.testing

from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.survey import StatusAnswer
from coord.cli.servers.member import _change, await_history
from coord.core.status import HistoryCopy, HistoryStatus, ServerStatus, encode_json
from coord_client import Client
from coord_protocol.address import Address
from coord_protocol.errors import Code, ConnectionLost
from coord_protocol.extensions.operators import JoiningMember
from coord_protocol.extensions.status import StatusResponse
from coord_protocol.requests import OpCode
from tests import statuses
from tests.client.inline_server import Action, InlineServer, Reply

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


@pytest.mark.parametrize(
    ("joining", "copying", "expected"),
    [
        pytest.param([], 2, [RUNNING, DONE, "change"], id="remove"),
        pytest.param([JoiningMember(3, "m3:2", is_learner=False)], 3, ["change", RUNNING, DONE], id="replace"),
    ],
)
def test_removal_waits_before_the_change_and_replacement_after_it(
    joining: list[JoiningMember], copying: int, expected: list[str]
) -> None:
    """Member 1 leaves. The member `copying` reports a running copy once, and then its end."""
    server, events = InlineServer(has_operators=True), list[str]()

    def answer(opcode: OpCode, _: object) -> Action | Reply:
        if opcode == OpCode.CHANGE_MEMBERS:
            events.append("change")
            return Reply(Code.OK)
        if opcode != OpCode.STATUS:
            return Action.SERVE
        number, copy = int(server.dialled[-1].host[1:]), DONE
        known = {n: each for n, each in statuses.LEADER.members.items() if n < 3 or "change" in events}
        if number == copying:
            # One survey asks for the status several times, on one connection.
            copy = RUNNING if server.dialled.count(server.dialled[-1]) == 1 else DONE
            if copy not in events:
                events.append(copy)
        status = replace(statuses.LEADER, member=number, members=known, history=HistoryStatus(copy=copy))
        return Reply(Code.OK, StatusResponse(encode_json(status)).encode())

    class InlineCluster(ClusterOptions):
        def connect(self, **options: Any) -> AbstractAsyncContextManager[Client]:
            return super().connect(**options | {"dial": server.dial, "status_only": False})

    server.on_request = answer

    _change(InlineCluster("m1:1", timeout=60), joining, [1], no_wait=False, done="")

    assert events == expected
