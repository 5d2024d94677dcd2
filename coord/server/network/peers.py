"""The hub's established links to other members. `coord.server.peers.links` establishes them."""

import logging
import socket
from collections.abc import Callable, Sequence

import trio

from coord.core.raft.types import MemberId
from coord.core.replica.inputs import Input, PeerLost, PeerUp
from coord.core.replica.messages import PeerMessage
from coord.server.network.poll import Poll
from coord.server.network.sockets import PeerSocket
from coord.server.peers.codec import encode_frame
from coord.server.security.tls import CaKeys, TlsConnection

log = logging.getLogger("coord.server")


class PeerSockets:
    """At most one link to each other member. Implements `coord.server.peers.links.LinkHub` and `PeerOwner`."""

    def __init__(self, poll: Poll[list[Input]], post: Callable[[Input], None]) -> None:
        """`post` passes an input to the replica in the next turn."""
        self._poll = poll
        self._post = post
        self._peers: dict[MemberId, PeerSocket] = {}
        self._gone: dict[MemberId, trio.Event] = {}
        """For each link, the event that `adopt_peer` has returned."""

    def send(self, member: MemberId, messages: Sequence[PeerMessage]) -> None:
        """Send the messages as one frame. They are dropped if there is no link to `member`."""
        peer = self._peers.get(member)
        if peer is not None and not peer.send(encode_frame(messages)):
            self.lose_peer(peer)

    def adopt_peer(self, member: MemberId, sock: socket.socket, tls: TlsConnection | None = None) -> trio.Event:
        """Add an established link to `member`, and close an older link. Return an event that is set when the new link
        is lost."""
        self.drop_peer(member)
        peer = self._peers[member] = PeerSocket(sock, member, self, tls)
        gone = self._gone[member] = trio.Event()
        self._poll.add(sock, peer)
        self._post(PeerUp(member))
        return gone

    def drop_peer(self, member: MemberId) -> None:
        """Close the link to `member`, if there is one."""
        peer = self._peers.get(member)
        if peer is not None:
            self.lose_peer(peer)

    def refuse_peer(self, member: MemberId, reason: str) -> None:
        """Close the link to `member` because the member has sent an invalid message. The members then dial again."""
        log.warning("closed the link to member %d: %s", member, reason)
        self.drop_peer(member)

    def close_distrusted(self, ca_keys: CaKeys) -> None:
        """Close the links that rely on a CA that is not among `ca_keys`. A member with a newer certificate dials
        again."""
        for peer in list(self._peers.values()):
            if peer.tls is not None and not peer.tls.is_trusted(ca_keys):
                log.info("closing the link to member %d: the CA of its certificate is no longer trusted", peer.member)
                self.lose_peer(peer)

    def lose_peer(self, peer: PeerSocket) -> None:
        """Close this link and notify the replica. Do nothing if the link is closed already."""
        if self._peers.get(peer.member) is not peer:
            return
        del self._peers[peer.member]
        self._poll.remove(peer.socket)
        peer.socket.close()
        self._gone.pop(peer.member).set()
        self._post(PeerLost(peer.member))

    def want_peer_write(self, peer: PeerSocket, on: bool) -> None:
        """Start or stop waiting until the link's socket is writable."""
        self._poll.want(peer.socket, read=True, write=on)

    def close(self) -> None:
        for peer in list(self._peers.values()):
            self.lose_peer(peer)
