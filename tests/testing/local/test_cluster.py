"""The cluster of processes that tests use."""

from pathlib import Path

import pytest
import trio

from coord.admin.four_letter_words import DEFAULT_TIMEOUT
from coord.testing.local.cluster import running
from coord_client import connect

pytestmark = [pytest.mark.e2e, pytest.mark.ci]


async def test_waiting_for_a_slow_member_leaves_no_session(tmp_path: Path) -> None:
    """A paused server later reads each handshake, also if the client has stopped waiting for the answer."""
    async with running(tmp_path, 1) as cluster, connect(cluster.servers, session_timeout=30) as client:
        before = {session.lease_id for session in await client.leases.list("session")}

        cluster.pause(1)
        async with trio.open_nursery() as tasks:
            tasks.start_soon(cluster.wait_serving, 1)
            await trio.sleep(DEFAULT_TIMEOUT)
            cluster.resume(1)

        assert {session.lease_id for session in await client.leases.list("session")} == before == {client.session_id}


async def test_cluster_starts_without_warnings(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """The members do not listen at first. Without a configuration of `logging`, each warning goes to stderr."""
    with caplog.at_level("WARNING"):
        async with running(tmp_path, options=["--four-letter-words=ruok"]):
            assert caplog.messages == []


async def test_members_do_not_inherit_zookeepers_variables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An application's tests may run with such a variable, which would stop a server."""
    monkeypatch.setenv("ZOOKEEPER_SERVERS", "zk1:2181")

    async with running(tmp_path, 1) as cluster, connect(cluster.servers) as client:
        assert await client.exists("/")
