"""Handshake between two members: the same checks as in production, but without delay and without authentication."""

from collections.abc import Callable

from coord.core.raft.types import MemberId
from coord.core.replica.inputs import DataLost, Removed
from coord.server.peers.handshake import (
    HandshakeState,
    LinkRefused,
    PeerDataLost,
    PeerRemoved,
    check_acceptor,
    check_dialler,
)


def would_dial(dialler: HandshakeState, acceptor: HandshakeState) -> bool:
    """Return whether `dialler` would dial `acceptor`.

    `dialler` dials if its configuration contains both members. It also dials if it has no configuration yet: it then
    wants to join, and was given an address. A simulated machine has only one address, so it fails to verify any other.
    """
    members = dialler.membership.configuration.members
    if not members:
        return True
    return dialler.member in members and acceptor.member in members and not dialler.address_to_verify


def can_link(
    first: HandshakeState, second: HandshakeState, report: Callable[[MemberId, DataLost | Removed], None]
) -> bool:
    """Return whether a link can be established, whichever of the two members dials.

    `report` is called for each member that is refused because it has lost data, or was removed.
    """
    for dialler, acceptor in ((first, second), (second, first)):
        if would_dial(dialler, acceptor):
            checked = dialler.member
            try:
                check_dialler(dialler.hello_to(acceptor.member), acceptor)
                checked = acceptor.member
                check_acceptor(acceptor.hello_to(dialler.member), dialler, acceptor.member)
            except PeerDataLost:
                report(checked, DataLost())
            except PeerRemoved:
                report(checked, Removed())
            except LinkRefused:
                continue
            else:
                return True
    return False
