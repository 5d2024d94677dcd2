"""At the interpreter's exit, the block of a daemon thread has succeeded only if that thread has finished it.

The test's own thread runs the block. Another thread stops the portal, as the exit handler does.
"""

import signal
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from typing import cast

import pytest

from coord_client import sync
from coord_client._connecting import open_client
from coord_client._grants.registry import Grants
from coord_client._signals import Shutdown
from coord_client.sync import _portal
from coord_client.sync._facade import ClientFacade
from coord_client.sync._loop import AsyncioLoop
from coord_client.sync._portal import Interrupted, Portal
from coord_client.sync._scope import Scope
from tests.client.inline_server import InlineServer
from tests.waiting import WAIT_TIMEOUT, wait_until


@pytest.fixture
def portal() -> Portal:
    return Portal(AsyncioLoop(lambda error: None))


@contextmanager
def exiting(portal: Portal) -> Iterator[None]:
    """Begin the exit, and wait for its end after the `with` block."""
    assert isinstance(portal.loop, AsyncioLoop)
    handler = threading.Thread(target=portal.loop.stop, args=(portal.close_scopes, WAIT_TIMEOUT))
    portal.stop()
    handler.start()
    try:
        yield
    finally:
        handler.join()


@pytest.mark.parametrize("has_failed", [False, True], ids=["still runs", "fails during the exit"])
def test_unfinished_block_ends_with_an_error(portal: Portal, has_failed: bool) -> None:
    """Without an error, `take` would consume the item. Whether that request is still sent depends on the timing."""
    has_seen_error = threading.Event()

    @asynccontextmanager
    async def job() -> AsyncIterator[None]:
        with pytest.raises(Interrupted):
            yield
        has_seen_error.set()

    scope = Scope(portal, job())
    scope.enter()
    if has_failed:
        portal.stop()
        scope.leave(ValueError())

    with exiting(portal):
        pass

    assert has_seen_error.is_set()


def take_job_and_get_signal(portal: Portal, server: InlineServer) -> tuple[AbstractContextManager[object], Grants]:
    """Return the open block of a job, and its client's grants. After the signal, a close waits for that block."""
    facade = ClientFacade.opened(open_client("a", dial=server.dial), portal)
    queue = cast("sync.Client", facade).queue("/jobs")
    queue.put(b"job")
    job = queue.take()
    job.__enter__()
    shutdown = portal.call(Shutdown, [facade._target], object(), lambda: None)
    portal.call(shutdown.on_signal, signal.SIGTERM)
    return job, facade._target.session.grants


def test_job_that_finishes_during_the_exit_is_consumed(portal: Portal, caplog: pytest.LogCaptureFixture) -> None:
    server = InlineServer()
    job, grants = take_job_and_get_signal(portal, server)

    with exiting(portal):
        wait_until(lambda: grants.is_closing)
        job.__exit__(None, None, None)

    assert server.children("/jobs/items") == []
    assert not server.sessions
    assert not caplog.records


def test_job_that_outlasts_the_exit_is_left_to_other_workers(
    portal: Portal, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(_portal, "STOP_TIMEOUT", 0.05)
    server = InlineServer()
    job, _ = take_job_and_get_signal(portal, server)

    with exiting(portal):
        pass
    job.__exit__(None, None, None)

    assert len(server.children("/jobs/items")) == 1
    assert not server.sessions
    assert "/jobs/items" in caplog.text
