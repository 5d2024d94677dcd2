"""Both sides of the handshake between members, without sockets."""

from collections.abc import Mapping

from coord.core.raft.membership import Configuration, Membership
from coord.core.raft.types import Index, MemberId
from coord.server.peers import handshake
from coord.server.peers.handshake import (
    SUPPORTED_VERSIONS,
    HandshakeState,
    KnownData,
    Steps,
    Versions,
    check_acceptor,
    check_dialler,
)

ONE, TWO, THREE, FOUR, NINE = (MemberId(number) for number in (1, 2, 3, 4, 9))
INITIAL_MEMBERS = Configuration((ONE, TWO, THREE))


def membership(index: int, configuration: Configuration = INITIAL_MEMBERS) -> Membership:
    return Membership(Index(index), configuration)


BOOTSTRAPPED = membership(0)


def handshake_state(
    member: MemberId,
    cluster: int = 0,
    known: Membership = BOOTSTRAPPED,
    announced: Mapping[MemberId, int] | None = None,
    versions: Versions = SUPPORTED_VERSIONS,
) -> HandshakeState:
    directories = announced or {}
    return HandshakeState(
        member,
        3,
        8,
        cluster,
        known,
        lambda other: KnownData(directories.get(other, 0), 0),
        "",
        incarnation_before=2,
        versions=versions,
    )


def read_dialler_hello(me: HandshakeState) -> Steps:
    """Read and check the dialler's hello."""
    heard = yield from handshake.read_dialler_hello(me)
    check_dialler(heard, me)
    return heard


def read_acceptor_hello(me: HandshakeState, peer: MemberId) -> Steps:
    """Read and check the acceptor's hello."""
    heard = yield from handshake.read_acceptor_hello(me, peer)
    check_acceptor(heard, me, peer)
    return heard
