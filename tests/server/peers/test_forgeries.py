"""Before the other side has proved that it is a member, its bytes cause only a log line and a closed connection.

The attacker is on the path to a real member, whose part the test plays with the server's own functions. The attacker
passes on the first messages of that member, and forges the next one. The messages are counted while the handshake runs,
and the forged kinds are taken from the module, so a future message is covered as well.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from functools import partial

import pytest
import trio

from coord.core.raft.types import MemberId
from coord.server.peers import handshake, links
from coord.server.peers.codec import encode_frame
from coord.server.peers.handshake import AuthFailure, LinkRefused, PeerDataLost, encode_verdict
from coord.server.peers.hellos import meet_acceptor, meet_dialler
from coord.server.peers.streams import HandshakeStream
from coord.server.security.tls import StartTls
from tests.server.peers.handshakes import ONE, THREE, TWO, handshake_state
from tests.server.peers.members import (
    HOST,
    TALK,
    TEST_TIMEOUT,
    Certified,
    Journal,
    Member,
    at,
    dial,
    hello,
    member,
    running,
)
from tests.waiting import until

SILENCE = 0.2  # seconds; after a forgery, both sides may wait for each other
MARK = b"words of the attacker"
MAGICS = [value for name, value in vars(handshake).items() if "MAGIC" in name]

Forge = Callable[["Path", bytes], bytes]
"""Function that returns what the attacker sends in place of a genuine message."""


class Path:
    """The connection of a real member to the victim. Its message number `forged`, from 0, is replaced."""

    def __init__(self, stream: trio.SocketStream, forged: int = -1, forge: Forge = lambda path, real: real) -> None:
        self.stream, self._forged, self._forge = stream, forged, forge
        self.sent: list[bytes] = []
        self.received = b""

    async def receive_some(self, size: int) -> bytes:
        data = b""
        with trio.move_on_after(SILENCE if 0 <= self._forged < len(self.sent) else TEST_TIMEOUT):
            data = await self.stream.receive_some(size)
        self.received += data
        return data

    async def send_all(self, data: bytes) -> None:
        sent = self._forge(self, data) if len(self.sent) == self._forged else data
        self.sent.append(data)
        await self.stream.send_all(sent)
        if len(sent) != len(data):
            raise ConnectionError("the genuine messages that follow would not be read from their beginning")


def forgeries(recorded: list[bytes], impostor: MemberId, victim: MemberId) -> Iterator[Forge]:
    """`recorded`: the real member's messages in an earlier handshake."""
    yield lambda path, real: real[:-1] + bytes([real[-1] ^ 1])
    yield lambda path, real: b"".join(recorded[len(path.sent) :])
    yield lambda path, real: path.received[-len(real) :]  # reflected
    yield lambda path, real: hello(impostor, victim) + encode_frame(TALK)
    for magic in MAGICS:
        yield partial(lambda head, path, real: head + MARK + real[-36:], magic + len(MARK).to_bytes(2))
        yield partial(lambda head, path, real: head + real, magic + bytes(2))


async def play_dialler(credentials: StartTls | None, verdict: LinkRefused | None, stream: HandshakeStream) -> None:
    peer = await meet_acceptor(stream, handshake_state(ONE), credentials, TWO)
    await peer.receive_acceptance()
    await peer.send_verdict(verdict)


async def play_acceptor(credentials: StartTls | None, verdict: LinkRefused | None, stream: HandshakeStream) -> None:
    peer = await meet_dialler(stream, handshake_state(TWO), credentials)
    await peer.send_verdict(verdict)
    await peer.receive_acceptance()


@asynccontextmanager
async def victim_of(
    credentials: StartTls | None, *, dials: bool
) -> AsyncIterator[tuple[Member, Callable[[], Awaitable[trio.SocketStream]]]]:
    """Yield a running member, and a function that returns the next connection with it."""
    (listener,) = await trio.open_tcp_listeners(0, host=HOST)
    async with listener, member(ONE if dials else TWO) as victim:
        victim.credentials = credentials
        async with running(victim, **({"two": at(listener)} if dials else {"one": f"{HOST}:1"})):
            yield victim, listener.accept if dials else partial(dial, victim.address)


async def attack(path: Path, play: Callable[[Path], Awaitable[None]]) -> list[bytes]:
    """Run one handshake until the victim has closed the connection. Return the real member's messages."""
    async with path.stream as stream:
        with suppress(LinkRefused, OSError, trio.BrokenResourceError):
            await play(path)
        with suppress(OSError, trio.BrokenResourceError):
            await stream.send_eof()
            while await stream.receive_some():
                pass
    return path.sent


@pytest.mark.ci
@pytest.mark.parametrize("dials", [True, False], ids=["victim dials", "victim accepts"])
async def test_no_forged_message_has_an_effect(
    dials: bool, certified: Certified, journal: Journal, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(links, "MAX_PAUSE", 0.0)
    credentials = certified()
    role, impostor = (play_acceptor, TWO) if dials else (play_dialler, ONE)
    tell_loss, consent = partial(role, credentials, PeerDataLost("")), partial(role, credentials, None)
    async with victim_of(credentials, dials=dials) as (victim, connect):
        recorded = await attack(Path(await connect()), tell_loss)
        assert victim.losses == 1, "the real member is believed"
        assert len(recorded) >= 3, "TLS, hello and verdict"

        for number in range(len(recorded)):
            for forge in forgeries(recorded, impostor, victim.id):
                for play in (tell_loss, consent):
                    await attack(Path(await connect(), number, forge), play)
                    assert (victim.losses, victim.links) == (1, []), f"message {number}"
                    assert MARK.decode() not in victim.problem_with(impostor)

        async with await connect() as stream:
            await consent(stream)
            assert (await victim.next_link()).member == impostor
    assert all(line.isprintable() for line in journal.lines)


async def test_words_of_a_stranger_are_logged_once_and_stay_out_of_the_status(
    journal: Journal, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The status text also enters the Raft log, as the reason why a change of members was given up."""
    monkeypatch.setattr(links, "MAX_PAUSE", 0.0)
    async with victim_of(None, dials=True) as (victim, connect):
        for number in range(5):
            async with await connect() as stream:
                await stream.receive_some()
                await stream.send_all(encode_verdict(LinkRefused(f"run my program\n{number}")))
                await stream.receive_some()

        assert victim.problem_with(TWO) == AuthFailure.REFUSED.value
    assert len(journal.matching("it says, without authentication: run my program?")) == 1


async def test_stranger_learns_no_verdict_and_replaces_no_link(certified: Certified) -> None:
    """A member with the same hello would be told that it has lost data."""
    async with member(ONE) as one, member(TWO) as two:
        one.credentials = two.credentials = certified()
        async with running(one, two):
            link = await two.next_link()
            two.directories[ONE] = 1
            for stranger in None, certified("another"):
                async with await dial(two.address) as stream:
                    with pytest.raises(handshake.PeerNotAuthenticated):
                        await play_dialler(stranger, None, stream)

            assert two.links == [link]
            assert not link.gone.is_set()


@pytest.mark.parametrize("reached", [ONE, THREE], ids=["reflected", "relayed to another member"])
async def test_handshake_with_the_wrong_member_has_no_effect(
    reached: MemberId, certified: Certified, journal: Journal
) -> None:
    """The attacker at the address of member 2 forwards all bytes. The member that they reach has a certificate."""
    async with member(ONE) as one, member(reached) as other:
        one.credentials = other.credentials = certified()
        other.directories[ONE] = 99
        async with running(one, two=other.address) as nursery:
            nursery.start_soon(other.run)
            await journal.wait_for("no link to member 2", f"this is member {reached}, but member 1 wanted member 2")

        assert (one.losses, other.losses, one.links, other.links) == (0, 0, [], [])


@pytest.mark.parametrize("method", ["none", "tls"])
@pytest.mark.parametrize("forgetful", [ONE, TWO], ids=["dialler", "acceptor"])
async def test_member_that_lost_data_is_told(method: str, forgetful: MemberId, certified: Certified) -> None:
    credentials = certified() if method == "tls" else None
    async with member(ONE) as one, member(TWO) as two:
        one.credentials = two.credentials = credentials
        receiver, sender = (one, two) if forgetful == ONE else (two, one)
        sender.directories[forgetful] = 99
        async with running(one, two):
            await until(lambda: receiver.losses > 0)

        assert (sender.losses, one.links, two.links) == (0, [], [])


async def test_member_without_certificates_believes_a_stranger() -> None:
    async with victim_of(None, dials=False) as (victim, connect):
        await attack(Path(await connect()), partial(play_dialler, None, PeerDataLost("")))
        assert victim.losses == 1

        async with await connect() as stream:
            await play_dialler(None, None, stream)
            assert (await victim.next_link()).tls is None
