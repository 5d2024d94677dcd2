"""Invalid input at the peer port: only a valid hello opens a link, and invalid data closes it."""

import io
import socket

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import msgpack

from coord.core.raft.types import Index, MemberId
from coord.core.replica.inputs import FromPeer, Input
from coord.server.configuration.settings import PeerTls, Settings
from coord.server.network.sockets import PeerSocket
from coord.server.peers.codec import encode_frame
from coord.server.peers.handshake import (
    SUPPORTED_VERSIONS,
    LinkHello,
    LinkRefused,
    PeerNotAuthenticated,
    Steps,
    Versions,
    encode_verdict,
)
from coord.server.peers.hellos import meet_acceptor, meet_dialler
from coord.server.security.peer_credentials import load_peer_credentials
from coord.server.security.tls import StartTls
from coord_protocol.frames import frame
from tests.certificates import Authority
from tests.fuzz.damage import NOISE, cut_up, damaged
from tests.server.peers.frames import checked
from tests.server.peers.handshakes import ONE, TWO, handshake_state, read_acceptor_hello, read_dialler_hello
from tests.server.peers.recording_hub import Hub
from tests.server.peers.strategies import TALK

MAX_PIECE_BYTES = 65_535  # maximum of a two-byte length

NUMBERS = st.integers(0, 2**64 - 1)
VERSIONS = st.just(SUPPORTED_VERSIONS) | st.builds(Versions, st.integers(0, 9), st.integers(0, 9))
HELLOS = st.builds(
    LinkHello,
    VERSIONS,
    st.just(0) | NUMBERS,
    st.integers(0, 9).map(MemberId),
    st.integers(0, 9).map(MemberId),
    NUMBERS,
    NUMBERS,
    NUMBERS.map(Index),
    NUMBERS,
    st.booleans(),
).map(lambda said: said.encode())
REFUSALS = st.text(max_size=40).map(lambda text: encode_verdict(LinkRefused(text)))


def outcome(steps: Steps, stream: bytes) -> LinkHello | LinkRefused | None:
    """Result of a handshake with this stream; None if it waits for more data."""
    needed = next(steps)
    while True:
        assert 0 <= needed <= MAX_PIECE_BYTES, "a stranger says how much memory we keep for it"
        if len(stream) < needed:
            return None
        piece, stream = stream[:needed], stream[needed:]
        try:
            needed = steps.send(piece)
        except StopIteration as stop:
            hello: LinkHello = stop.value
            return hello
        except LinkRefused as refusal:
            return refusal


@pytest.mark.ci
@given(NOISE | damaged(HELLOS | REFUSALS))
@settings(max_examples=150)
def test_any_handshake_is_accepted_refused_or_waited_for(stream: bytes) -> None:
    """Tested for both sides. An accepted peer is another member that asked for this one."""
    for result in (
        outcome(read_dialler_hello(handshake_state(ONE)), stream),
        outcome(read_acceptor_hello(handshake_state(ONE), TWO), stream),
    ):
        if isinstance(result, LinkHello):
            assert result.sender != ONE
            assert result.receiver in (ONE, 0)
        elif isinstance(result, LinkRefused):
            assert str(result).isprintable(), "it goes into a log"


class Stranger:
    """A connection whose other side sends the given bytes, and ignores the answers."""

    def __init__(self, data: bytes) -> None:
        self._data = io.BytesIO(data)

    async def receive_some(self, size: int) -> bytes:
        assert size <= MAX_PIECE_BYTES, "a stranger says how much memory we keep for it"
        return self._data.read(size)

    async def send_all(self, data: bytes) -> None:
        pass


@pytest.fixture(scope="module")
def start_tls(tmp_path_factory: pytest.TempPathFactory) -> StartTls | None:
    authority = Authority(tmp_path_factory.mktemp("members"))
    cert_files = authority.issue("member.example")
    return load_peer_credentials(Settings(peer_tls=PeerTls(authority.pem, cert_files.cert, cert_files.key))).value


@pytest.mark.ci
@given(data=st.data())
@settings(max_examples=150)
def test_no_bytes_of_a_stranger_pass_tls(start_tls: StartTls, data: st.DataObject) -> None:
    """Tested for both sides. The bytes may begin with a member's first record of TLS."""
    dialler = start_tls(False)
    dialler.start_handshake()
    beginning = data.draw(st.just(b"") | damaged(st.just(dialler.take_output())))
    stream = beginning + data.draw(NOISE | HELLOS | damaged(HELLOS | REFUSALS))

    async def meet() -> None:
        with pytest.raises((PeerNotAuthenticated, ConnectionError)) as accepted:
            await meet_dialler(Stranger(stream), handshake_state(ONE), start_tls)
        with pytest.raises((PeerNotAuthenticated, ConnectionError)) as dialled:
            await meet_acceptor(Stranger(stream), handshake_state(ONE), start_tls, TWO)
        assert f"{accepted.value}{dialled.value}".isprintable(), "it goes into a log"

    trio.run(meet)


CHECKED_FRAMES = damaged(TALK.map(msgpack.encode)).map(checked).map(frame)
"""Frames with a correct length and checksum, so that their damage reaches the decoder."""

FRAMES = damaged(TALK.map(encode_frame))


@pytest.mark.ci
@given(st.lists(NOISE | FRAMES | CHECKED_FRAMES, max_size=4), st.lists(st.integers(0, 300), max_size=4))
@settings(max_examples=150)
def test_link_accepts_valid_frames_or_is_closed(pieces: list[bytes], cuts: list[int]) -> None:
    hub = Hub()
    batch: list[Input] = []
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        link = PeerSocket(ours, TWO, hub)
        for piece in cut_up(b"".join(pieces), cuts):
            theirs.sendall(piece)
            link.on_readable(batch)
            if hub.lost:
                break

    assert hub.lost in ([], [TWO])
    assert all(isinstance(item, FromPeer) and item.sender == TWO and item.messages for item in batch)
