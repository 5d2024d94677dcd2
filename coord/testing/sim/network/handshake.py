"""Handshake between two members: the same checks as in production, but without delay and without authentication."""

from collections.abc import Callable

from coord.core.raft.types import MemberId
from coord.server.peers.handshake import (
    HandshakeState,
    LinkRefused,
    LocalDataLost,
    PeerDataLost,
    check_acceptor,
    check_dialler,
)


def _do_handshake(dialler: HandshakeState, acceptor: HandshakeState) -> None:
    """Run the checks of both sides of a handshake. Raises `LinkRefused` if a side refuses the link.

    The refusal is `LocalDataLost` if the dialler has lost data, and `PeerDataLost` if the acceptor has lost data.
    """
    try:
        check_dialler(dialler.hello_to(acceptor.member), acceptor)
    except PeerDataLost as loss:
        raise LocalDataLost(str(loss)) from None
    check_acceptor(acceptor.hello_to(dialler.member), dialler, acceptor.member)


def _would_dial(one: HandshakeState, other: HandshakeState) -> bool:
    """Return whether `one` would dial `other`.

    `one` dials if its configuration contains both members. It also dials if it has no configuration yet: it then wants
    to join, and was given an address.
    """
    members = one.membership.configuration.members
    return not members or (one.member in members and other.member in members)


def can_link(one: HandshakeState, other: HandshakeState, on_loss: Callable[[MemberId], None]) -> bool:
    """Return whether a link can be established, whichever of the two members dials.

    `on_loss` is called with each member that has lost data without knowing it.
    """
    for dialler, acceptor in ((one, other), (other, one)):
        if _would_dial(dialler, acceptor):
            try:
                _do_handshake(dialler, acceptor)
            except LocalDataLost:
                on_loss(dialler.member)
                continue
            except PeerDataLost:
                on_loss(acceptor.member)
                continue
            except LinkRefused:
                continue
            return True
    return False
