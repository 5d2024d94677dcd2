"""Unmodified kazoo authenticates with SASL DIGEST-MD5 to a cluster of real servers."""

import json
from pathlib import Path

import pytest
import trio
from kazoo.client import KazooClient
from kazoo.exceptions import AuthFailedError, ConnectionClosedError, NoAuthError
from kazoo.security import make_acl

from coord.testing.local.cluster import running
from tests.e2e.clusters import TEST_TIMEOUT

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(120), pytest.mark.ci]


def client_of(servers: str, password: str = "") -> KazooClient:
    options = {"mechanism": "DIGEST-MD5", "username": "bob", "password": password} if password else None
    return KazooClient(servers, sasl_options=options)


def use(servers: str) -> None:
    bob, stranger, liar = client_of(servers, "secret"), client_of(servers), client_of(servers, "wrong")
    try:
        bob.start(timeout=TEST_TIMEOUT)
        stranger.start(timeout=TEST_TIMEOUT)
        bob.create("/a", b"his", acl=[make_acl("sasl", "bob", all=True)])
        stranger.sync("/a")
        with pytest.raises(NoAuthError):
            stranger.get("/a")
        assert bob.get("/a")[0] == b"his"
        liar.start_async()
        # ConnectionClosedError if kazoo has already given up by itself.
        with pytest.raises((AuthFailedError, ConnectionClosedError)):
            liar.get("/")
    finally:
        for client in (bob, stranger, liar):
            client.stop()
            client.close()


async def test_acl_of_sasl_user_is_enforced_on_every_server(tmp_path: Path) -> None:
    users = tmp_path / "users.json"
    users.write_text(json.dumps({"bob": "secret"}))
    async with running(tmp_path, 3, ("--sasl-users", str(users), "--required-auth=none")) as cluster:
        await trio.to_thread.run_sync(use, cluster.servers)
