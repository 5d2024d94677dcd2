"""A client whose only address is HAProxy, in front of a real cluster."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import anyio
import pytest

from coord import Cluster
from coord_client import connect
from tests.requirements import HAPROXY

pytestmark = [pytest.mark.e2e, pytest.mark.ci, pytest.mark.needs("haproxy")]


@contextmanager
def balancing(servers: list[str], config: Path) -> Iterator[str]:
    """Run HAProxy without health checks, and yield its address. It passes connections to `servers` in turn."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        lines = ["global", "maxconn 100", "listen coord", f"bind fd@{listener.fileno()}", "balance roundrobin"]
        lines += [f"timeout {kind} 60s" for kind in ("connect", "client", "server")]
        lines += [f"server s{number} {server}" for number, server in enumerate(servers)]
        config.write_text("\n".join(lines) + "\n")
        with subprocess.Popen([HAPROXY, "-db", "-f", config], pass_fds=[listener.fileno()]) as process:
            try:
                yield f"127.0.0.1:{listener.getsockname()[1]}"
            finally:
                process.kill()


def test_lease_survives_frozen_follower_that_is_chosen_twice(coord_cluster: Cluster, tmp_path: Path) -> None:
    leader = coord_cluster.leader()
    follower = next(member for member in coord_cluster.members if member != leader)
    servers = [coord_cluster.address(member) for member in (follower, follower, leader)]

    async def hold(address: str) -> None:
        async with connect(address, session_timeout=30) as client, client.lease(ttl=9) as lease:
            coord_cluster.pause(follower)
            try:
                await anyio.sleep(lease.ttl)
            finally:
                coord_cluster.resume(follower)
            assert client.session.connections > 1

    with balancing(servers, tmp_path / "haproxy.cfg") as address:
        anyio.run(hold, address)
