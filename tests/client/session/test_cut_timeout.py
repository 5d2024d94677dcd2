"""The client says once that the servers have cut the session timeout that its user has chosen."""

from typing import Any

import pytest

import coord
from coord_client import sync
from tests.client.backends import on_asyncio
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of


@on_asyncio
async def test_cut_is_announced_once(caplog: pytest.LogCaptureFixture) -> None:
    server = InlineServer()
    async with client_of(server, timeout=120) as client:
        [warning] = caplog.messages
        assert all(word in warning for word in ("60 s", "120 s", "timing.max_session", "restart"))

        server.cut_all()
        await client.sync()
        server.expire(client.session_id)
        await client.sync()

        assert client.session.connections == 3
        assert caplog.messages.count(warning) == 1


@pytest.mark.parametrize(
    ("options", "warnings"),
    [
        ({}, 0),
        ({"session_timeout": 15.0}, 1),
        ({"session_timeout": 10}, 0),
        ({"session_timeout": 10 / 3}, 0),
        ({"session_timeout": 1}, 0),
    ],
    ids=["default", "equal to the default", "granted", "rounded", "raised"],
)
def test_only_a_chosen_timeout_that_is_cut_is_announced(
    options: dict[str, Any], warnings: int, caplog: pytest.LogCaptureFixture
) -> None:
    with coord.embedded(max_session=10) as server, sync.connect(server.address, **options):
        assert caplog.text.count("timing.max_session") == warnings
