"""The client relies on its session only for as long as the server has promised."""

import anyio

from tests.client.backends import on_both_backends
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of

MAX_SESSION = 60.0  # seconds; the longest timeout that servers grant by default


@on_both_backends
async def test_lock_is_lost_within_the_granted_timeout_if_the_server_has_shortened_it() -> None:
    server = InlineServer()
    async with client_of(server, timeout=10 * MAX_SESSION) as client:
        held = await client.lock("/lock").acquire()
        server.is_silent = True

        await anyio.sleep(MAX_SESSION)

        assert held.lost
