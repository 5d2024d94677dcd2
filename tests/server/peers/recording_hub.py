"""A replacement for the hub, for tests of one link."""

from dataclasses import dataclass, field

from coord.core.raft.types import MemberId
from coord.server.network.sockets import PeerSocket


@dataclass
class Hub:
    """The part of a hub that a link uses."""

    lost: list[MemberId] = field(default_factory=list)

    def want_peer_write(self, peer: PeerSocket, on: bool) -> None:
        """Do nothing: these tests do not write."""

    def lose_peer(self, peer: PeerSocket) -> None:
        self.lost.append(peer.member)

    def refuse_peer(self, member: MemberId, reason: str) -> None:
        self.lost.append(member)
