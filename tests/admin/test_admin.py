"""Wrong arguments of `Admin` and its calls, and lost replies."""

import pytest

from coord import EmbeddedServer
from coord.admin import Admin
from coord_client.sync import connect
from coord_protocol.errors import ConnectionLost
from coord_protocol.requests import OpCode
from tests.client.inline_server import Action, InlineServer, Once
from tests.client.opening import client_of


def test_admin_refuses_a_client_for_threads(coord_server: EmbeddedServer) -> None:
    """Otherwise a script's `admin.snapshot()` would return a coroutine, and do nothing."""
    with (
        connect(coord_server.address) as client,
        pytest.raises(TypeError, match=r"not coord_client\.sync\.Client.*anyio\.run"),
    ):
        Admin(client)


async def test_history_names_an_argument_of_a_wrong_type() -> None:
    async with client_of(InlineServer()) as client:
        history = Admin(client).history
        with pytest.raises(TypeError, match=r"at must be a zxid \(an int\), a datetime or a timedelta, not str"):
            await history.read("/a", at="2h")
        with pytest.raises(TypeError, match="limit must be int, not str"):
            await history.changes("/a", limit="5")


async def test_leadership_transfer_has_an_unknown_outcome_after_a_lost_reply() -> None:
    """A second request would move the leadership again, or fail although the first request has succeeded."""
    server = InlineServer()
    server.on_request = Once(Action.CUT_AFTER, OpCode.TRANSFER_LEADERSHIP)
    async with client_of(server) as client:
        with pytest.raises(ConnectionLost) as caught:
            await Admin(client).transfer_leadership()

        assert not caught.value.definite
        assert server.count(OpCode.TRANSFER_LEADERSHIP) == 1
