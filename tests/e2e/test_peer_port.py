"""The peer port: only members are accepted, and other connections cannot keep members out."""

import socket
from collections.abc import AsyncIterator, Mapping
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

import pytest

from coord.core.raft.messages import NewerTerm
from coord.core.raft.types import MAX_NUMBER, Index, MemberId, Term
from coord.server.peers.codec import encode_frame
from coord.server.peers.handshake import REFUSAL_MAGIC, SUPPORTED_VERSIONS, AuthFailure, LinkHello
from coord.testing.local.cluster import LocalCluster
from coord.testing.local.ports import free_ports
from coord_protocol.address import Address
from tests.certificates import Authority, peer_tls_variables
from tests.e2e.load import loaded
from tests.waiting import until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(120)]

IDLE_CONNECTIONS = 200  # three times the limit of pending connections


@asynccontextmanager
async def directly_linked(directory: Path, environment: Mapping[str, str]) -> AsyncIterator[LocalCluster]:
    """Three members that are connected directly. A simulated network between them would reject strangers itself."""
    ports = free_ports(6)
    async with LocalCluster(directory, ports[:3], ports[3:]) as cluster:
        cluster.environments = dict.fromkeys(cluster.members, environment)
        try:
            await cluster.start()
            yield cluster
        finally:
            for process in cluster.processes.values():
                process.kill()


def claims_to_be_a_member(address: str, sender: int, receiver: int) -> bytes:
    """Connect as a process that claims to be `sender`, with the newest configuration and the highest term, and return
    the answer."""
    said = LinkHello(SUPPORTED_VERSIONS, 0, MemberId(sender), MemberId(receiver), 1 << 40, 999, Index(1 << 60))
    with socket.create_connection(Address.parse(address), 5.0) as stranger:
        stranger.sendall(said.encode() + encode_frame([NewerTerm(Term(MAX_NUMBER))]))
        return stranger.recv(4096)


@pytest.mark.ci
async def test_strangers_are_refused_and_keep_no_member_out(tmp_path: Path) -> None:
    async with directly_linked(tmp_path, peer_tls_variables(Authority(tmp_path))) as cluster:
        leader = await cluster.leader()
        for member in cluster.members:
            answer = claims_to_be_a_member(cluster.peer_address(member), member % 3 + 1, member)
            assert answer.startswith(REFUSAL_MAGIC)
            assert AuthFailure.MIXED.value.encode() in answer
        assert await cluster.leader() == leader

        with ExitStack() as stack:
            for member in cluster.members:
                address = Address.parse(cluster.peer_address(member))
                for _ in range(IDLE_CONNECTIONS):
                    stack.enter_context(socket.create_connection(address, 5.0))
            follower = next(member for member in cluster.members if member != leader)
            await cluster.kill(follower)
            await cluster.start(follower)
        cluster.check()


@pytest.mark.slow
async def test_members_switch_to_tls_one_by_one_under_load(tmp_path: Path) -> None:
    """The steps of the guide on security. No acknowledged write is lost, and a client's session survives."""
    async with directly_linked(tmp_path / "data", {}) as cluster:
        async with loaded(cluster.servers) as (load, client):
            await load.progress()
            leader = await cluster.leader()
            first, second = (member for member in cluster.members if member != leader)
            cluster.environments = dict.fromkeys(cluster.members, peer_tls_variables(Authority(tmp_path)))

            await cluster.stop(first)
            await cluster.start_soon(first)
            await until(lambda: AuthFailure.MIXED.value in cluster.log(first).read_text())
            await load.progress()
            for member in second, leader:
                await cluster.stop(member)
                await cluster.start(member)
                await load.progress()

            acknowledged = {path.removeprefix("/") for path in load.acknowledged}
            await client.sync()
            assert acknowledged <= set(await client.get_children("/"))
        for member in cluster.members:
            links = [line for line in cluster.log(member).read_text().splitlines() if "linked to member" in line]
            assert links[0].endswith("not authenticated")
            assert links[-1].endswith("with TLS")
            answer = claims_to_be_a_member(cluster.peer_address(member), member % 3 + 1, member)
            assert AuthFailure.MIXED.value.encode() in answer
