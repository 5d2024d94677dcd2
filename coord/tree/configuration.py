"""Data of /zookeeper/config: the members and their client addresses, in ZooKeeper's format.

Curator replaces its connection string by the client addresses in this znode. So these are the addresses that members
advertise: names that a client can reach, never 0.0.0.0.
"""

from collections.abc import Mapping
from typing import NamedTuple

from coord.raft.configuration import Membership
from coord.raft.types import MemberId

NO_ELECTION_PORT = "1"
NO_PEER_PORT = "2"
"""Placeholder ports on which no server listens. Not 0, which some parsers take as "any port"."""


class Addresses(NamedTuple):
    """Addresses of a member as `host:port`: for clients, and for other members ("" if not announced)."""

    client: str
    peer: str = ""
    directory: int = 0
    """Id of the member's data directory, by which other members recognise it; 0 if not announced."""


NOTHING_ANNOUNCED = Addresses("")


def configuration_text(membership: Membership, announced: Mapping[MemberId, Addresses], zxid: int) -> bytes:
    r"""Return the configuration as text in ZooKeeper's format. The last line has the version and no newline.

    `announced` holds the addresses that members announced themselves. As long as there is no configuration in the log,
    these addresses are the only source, and the version is `zxid`, the zxid of the latest announcement.

    Members use one port for all communication with each other, while ZooKeeper has one for data and one for elections.
    The ZooKeeper parser that Curator uses requires that these two ports and the client port differ, so the text has
    placeholder ports.

    >>> from coord.raft import UNKNOWN_MEMBERSHIP
    >>> configuration_text(UNKNOWN_MEMBERSHIP, {MemberId(1): Addresses("a.example:2181", "a.example:7001")}, 26)
    b'server.1=a.example:7001:1:participant;a.example:2181\nversion=1a'
    """
    present = membership.configuration
    lines = []
    for member in present.members or sorted(announced):
        client, peer, _ = announced.get(member, NOTHING_ANNOUNCED)
        info = present.info_of(member)
        if info is not None:
            client, peer = client or info.client, info.address or peer
        # Not `Address.parse`: this text is replicated state, and must be the same on all releases, for any address.
        host, _, port = peer.rpartition(":")
        if not peer:
            host, port = client.rpartition(":")[0], NO_PEER_PORT
        part = "observer" if member in present.learners else "participant"
        election = info.election if info is not None and info.election else NO_ELECTION_PORT
        lines.append(f"server.{member}={host}:{port}:{election}:{part};{client}")
    lines.append(f"version={membership.index or zxid:x}")
    return "\n".join(lines).encode()
