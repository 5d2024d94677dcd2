"""The cluster of processes that tests use."""

from pathlib import Path

import pytest
import trio

from coord import MemberEnded, open_cluster
from coord.admin.four_letter_words import DEFAULT_TIMEOUT
from coord.testing.local.cluster import running
from coord_client import connect, sync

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


async def test_long_timeout_of_the_probes_causes_no_warning(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with running(tmp_path, size=1, options=["--max-session=10"]):
        assert not caplog.records


async def test_members_do_not_inherit_zookeepers_variables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An application's tests may run with such a variable, which would stop a server."""
    monkeypatch.setenv("ZOOKEEPER_SERVERS", "zk1:2181")

    async with running(tmp_path, 1) as cluster, connect(cluster.servers) as client:
        assert await client.exists("/")


@pytest.mark.parametrize(("first_size", "second_size"), [(3, 3), (3, 1), (1, 3)])
def test_directory_of_another_cluster_is_refused(tmp_path: Path, first_size: int, second_size: int) -> None:
    def assert_refused() -> None:
        with pytest.raises(FileExistsError, match="use a new directory"), open_cluster(tmp_path, second_size):
            pass

    with open_cluster(tmp_path, first_size) as first:
        assert_refused()
        first.check()
    assert_refused()


def test_member_restarts_with_its_data_after_chdir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "other").mkdir()
    monkeypatch.chdir(tmp_path)
    with open_cluster(Path("cluster"), 1) as cluster:
        with sync.connect(cluster.servers) as client:
            client.create("/a")

        monkeypatch.chdir("other")
        cluster.kill(1)
        cluster.start(1)

        with sync.connect(cluster.servers) as client:
            assert client.exists("/a")


def test_single_server_is_reopened_with_its_data_once_it_has_ended(tmp_path: Path) -> None:
    with open_cluster(tmp_path, 1) as first, sync.connect(first.servers) as client:
        with pytest.raises(MemberEnded, match="in use"), open_cluster(tmp_path, 1):
            pass
        client.create("/kept")

    with open_cluster(tmp_path, 1) as second, sync.connect(second.servers) as client:
        assert client.exists("/kept")
