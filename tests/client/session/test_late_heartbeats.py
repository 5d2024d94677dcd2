"""The client warns if its own timer is dangerously late, and for no other reason."""

import time

import anyio
import pytest
from trio.testing import MockClock

from tests.client.inline_server import InlineServer
from tests.client.opening import client_of

WARNING = "the event loop was blocked, or the process was paused"
TIMEOUT = 2.0  # seconds


@pytest.mark.ci
@pytest.mark.parametrize(("backend", "is_expired"), [("asyncio", True), ("trio", False)])
def test_blocked_loop_causes_one_warning(backend: str, is_expired: bool, caplog: pytest.LogCaptureFixture) -> None:
    async def block_under_a_lock() -> None:
        server = InlineServer()
        async with client_of(server, timeout=TIMEOUT) as client:
            held = await client.lock("/lock").acquire()
            time.sleep(TIMEOUT)
            if is_expired:
                server.expire(client.session_id)
            await client.sync()
            assert held.lost

    anyio.run(block_under_a_lock, backend=backend)

    assert caplog.text.count(WARNING) == 1
    assert "timing.max_session" in caplog.text, "a longer timeout helps only within that limit"


@pytest.mark.ci
async def test_silent_server_causes_no_such_warning(caplog: pytest.LogCaptureFixture) -> None:
    server = InlineServer()
    async with client_of(server, timeout=2 * TIMEOUT) as client:
        held = await client.lock("/lock").acquire()
        server.is_silent = True
        await held.wait_lost()

    assert WARNING not in caplog.text


async def test_virtual_clock_causes_no_such_warning(
    autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    async with client_of(InlineServer()) as client:
        held = await client.lock("/lock").acquire()
        autojump_clock.jump(60)
        await client.sync()
        assert held.lost

    assert WARNING not in caplog.text
