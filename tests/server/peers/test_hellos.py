"""Authentication between members by certificates, over real sockets."""

from itertools import pairwise
from pathlib import Path

import pytest
import trio

from coord.cli.servers.doctor.handshake import QUESTION
from coord.core.replica.inputs import FromPeer, Input
from coord.server.configuration.settings import PeerTls, Settings
from coord.server.network.sockets import PeerSocket
from coord.server.peers.codec import encode_frame
from coord.server.peers.handshake import MAGIC, REFUSAL_MAGIC, TLS_MAGIC, AuthFailure
from coord.server.security.peer_credentials import load_peer_credentials
from coord.server.security.tls import StartTls
from tests.certificates import Authority
from tests.server.peers.handshakes import ONE, TWO
from tests.server.peers.members import (
    HOST,
    TALK,
    Certified,
    Journal,
    Link,
    Member,
    at,
    dial,
    member,
    rest_of,
    running,
)
from tests.server.peers.recording_hub import Hub
from tests.waiting import until


def credentials(authority: Authority, name: str, ca: Path) -> StartTls | None:
    cert_files = authority.issue(name)
    return load_peer_credentials(Settings(peer_tls=PeerTls(ca, cert_files.cert, cert_files.key))).value


async def hear(sender: Link, receiver: Link) -> Input:
    """Send `TALK` over the link, and return the input that arrives."""
    batch: list[Input] = []
    hub = Hub()
    speaking = PeerSocket(sender.socket, sender.member, hub, sender.tls)
    hearing = PeerSocket(receiver.socket, receiver.member, hub, receiver.tls)
    assert speaking.send(encode_frame(TALK))
    while not batch:
        await trio.lowlevel.wait_readable(receiver.socket)
        hearing.on_readable(batch)
        assert not hub.lost
    return batch[0]


async def assert_linked(one: Member, two: Member) -> None:
    async with running(one, two):
        at_one, at_two = await one.next_link(), await two.next_link()
        assert None not in (at_one.tls, at_two.tls)
        assert await hear(at_one, at_two) == FromPeer(ONE, TALK)
        assert await hear(at_two, at_one) == FromPeer(TWO, TALK)


async def test_members_can_share_a_certificate(certified: Certified) -> None:
    async with member(ONE) as one, member(TWO) as two:
        one.credentials = two.credentials = certified()
        await assert_linked(one, two)


@pytest.mark.ci
async def test_members_are_linked_in_each_step_to_another_ca(tmp_path_factory: pytest.TempPathFactory) -> None:
    old, new = (Authority(tmp_path_factory.mktemp(name)) for name in ("old", "new"))
    (both := new.pem.with_name("both.pem")).write_text(old.pem.read_text() + new.pem.read_text())
    steps = [
        credentials(issuer, "member.example", ca)
        for issuer, ca in [(old, old.pem), (old, both), (new, both), (new, new.pem)]
    ]
    for before, after in pairwise(steps):
        async with member(ONE) as one, member(TWO) as two:
            one.credentials, two.credentials = before, after
            await assert_linked(one, two)


async def test_tls_hides_the_hellos_and_the_messages(certified: Certified) -> None:
    """The test forwards the connections to member 2, and records both directions."""
    recorded: list[bytearray] = []

    async def copy(source: trio.SocketStream, sink: trio.SocketStream) -> None:
        recorded.append(direction := bytearray())
        async for piece in source:
            direction += piece
            await sink.send_all(piece)

    async def forward(dialler: trio.SocketStream) -> None:
        async with await dial(two.address) as acceptor, trio.open_nursery() as nursery:
            nursery.start_soon(copy, dialler, acceptor)
            nursery.start_soon(copy, acceptor, dialler)

    (listener,) = await trio.open_tcp_listeners(0, host=HOST)
    async with member(ONE) as one, member(TWO) as two:
        one.credentials, two.credentials = certified(), certified()
        async with running(one, two=at(listener)) as nursery:
            nursery.start_soon(two.run)
            nursery.start_soon(trio.serve_listeners, forward, [listener])
            assert await hear(await one.next_link(), await two.next_link()) == FromPeer(ONE, TALK)

    assert [direction.startswith(TLS_MAGIC) for direction in recorded] == [True, True]
    assert not any(plain in direction for plain in (MAGIC, encode_frame(TALK)) for direction in recorded)


@pytest.mark.parametrize("tampering", ["changed", "repeated", "left out"])
async def test_changed_records_end_the_link(tampering: str, certified: Certified) -> None:
    async with member(ONE) as one, member(TWO) as two:
        one.credentials = two.credentials = certified()
        async with running(one, two):
            sender, receiver = await one.next_link(), await two.next_link()
            assert sender.tls is not None
            first, second = (sender.tls.encrypt(encode_frame(TALK)) or b"" for _ in range(2))
            changed = first[:-1] + bytes([first[-1] ^ 1])
            sender.socket.sendall({"changed": changed, "repeated": first + first, "left out": second}[tampering])
            batch: list[Input] = []
            hearing = PeerSocket(receiver.socket, ONE, hub := Hub(), receiver.tls)
            while not hub.lost:
                await trio.lowlevel.wait_readable(receiver.socket)
                hearing.on_readable(batch)

    assert batch == []


async def test_link_outlives_its_credentials(certified: Certified, journal: Journal) -> None:
    async with member(ONE) as one, member(TWO) as two:
        one.credentials = two.credentials = certified()
        async with running(one, two):
            at_one, at_two = await one.next_link(), await two.next_link()

            two.credentials = certified("another", "another")
            assert await hear(at_one, at_two) == FromPeer(ONE, TALK)

            for link in at_one, at_two:
                link.lose()
            await journal.wait_for("WARNING", "TLS failed")


@pytest.mark.parametrize("faulty", [ONE, TWO], ids=["dialler", "acceptor"])
@pytest.mark.parametrize(
    ("certificate", "reason"),
    [
        (None, "uses TLS"),
        ({"issuer": "another", "trusted": "another"}, "certificate verify failed"),
        ({"issuer": "another"}, "certificate verify failed"),
        ({"days": -1}, "certificate has expired"),
    ],
    ids=["plain text", "another cluster", "an application's certificate", "expired"],
)
async def test_mismatch_is_refused_with_a_remedy(
    faulty: int, certificate: dict[str, object] | None, reason: str, certified: Certified, journal: Journal
) -> None:
    """Both logs have the remedy, and so has the dialler's status, which `coord doctor` shows."""
    remedy = (AuthFailure.MIXED if certificate is None else AuthFailure.TLS).value
    async with member(ONE) as one, member(TWO) as two:
        one.credentials = two.credentials = certified()
        (one if faulty == ONE else two).credentials = None if certificate is None else certified(**certificate)
        async with running(one, two):
            await journal.wait_for("WARNING no link to member 2", remedy)
            await journal.wait_for("WARNING refused 127.0.0.1", remedy)
            await journal.wait_for(reason)

            assert one.problem_with(TWO) == remedy
            assert [one.links, two.links] == [[], []]


async def test_client_at_the_peer_port_gets_a_refusal_in_plain_text(certified: Certified) -> None:
    """By this answer, `coord doctor` recognizes a peer port."""
    async with member(ONE) as one:
        one.credentials = certified()
        async with running(one), await dial(one.address) as stream:
            await stream.send_all(QUESTION)
            answer = await rest_of(stream)

    assert answer.startswith(REFUSAL_MAGIC)
    assert b"clients the client port" in answer


@pytest.mark.ci
@pytest.mark.parametrize("members_have_an_intermediate", [False, True])
async def test_certificate_of_another_intermediate_of_the_trusted_root_is_refused(
    members_have_an_intermediate: bool, tmp_path_factory: pytest.TempPathFactory, journal: Journal
) -> None:
    """The chain of a client's certificate ends at the root in `peer_tls.ca`, so OpenSSL alone would accept it."""
    root = Authority(tmp_path_factory.mktemp("root"))
    members = Authority(tmp_path_factory.mktemp("members"), root) if members_have_an_intermediate else root
    clients = Authority(tmp_path_factory.mktemp("clients"), root)
    (both := clients.pem.with_name("both.pem")).write_text(root.pem.read_text() + members.pem.read_text())

    ours, theirs = credentials(members, "one.example", root.pem), credentials(clients, "application.example", both)
    async with member(ONE) as one, member(TWO) as two:
        one.credentials, two.credentials = ours, theirs
        async with running(one, two):
            for as_dialler_and_as_acceptor in "no link to member 2", "refused 127.0.0.1":
                await journal.wait_for(as_dialler_and_as_acceptor, "is from the intermediate CA")
            await until(lambda: one.problem_with(TWO) == two.problem_with(ONE) == AuthFailure.TLS.value)
            assert [one.links, two.links] == [[], []]
        two.credentials = credentials(members, "two.example", root.pem)
        await assert_linked(one, two)
