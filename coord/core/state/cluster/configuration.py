"""Data of /zookeeper/config: the members, in ZooKeeper's format.

Curator replaces its connection string by the client addresses in this znode, and up to version 5.5 it loses its chroot
then, so the znode follows these rules:

* A member has a client address only if the operator has asked for that.
* The znode has the client addresses of all voters, or no client address. With a partial list, clients would abandon the
  other members.
* No host is a wildcard, which would lead a client to its own machine.
* The znode of a single server is empty, like the znode of a standalone ZooKeeper.

coord's own tools do not read the znode. They find the members in the status of a server.

The text is replicated state, and must be the same on all releases, so this module does not use `Address.parse`.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from coord.core.raft.membership import MemberInfo, Membership
from coord.core.raft.types import MemberId

NO_ELECTION_PORT: Final = "1"
NO_PEER_PORT: Final = "2"
"""Placeholder ports on which no server listens. Not 0, which some parsers take as "any port"."""

NO_HOST: Final = "localhost"
"""Placeholder for the host of a member that has only wildcard addresses."""

_HOST: Final = r"(?:\[[^\]\s]+\]|[^:;|\[\]\s]+)"
SERVER_ADDRESSES: Final = re.compile(
    rf"(?P<host>{_HOST}):(?P<peer>[0-9]{{1,5}}):(?P<election>[0-9]{{1,5}})(?::(?P<part>participant|observer)?)?"
    rf"(?:;(?:(?:(?P<client_host>{_HOST}):)?(?P<client>[0-9]{{1,5}}))?)?",
    re.IGNORECASE,
)
"""The text after `server.N=`, in a `reconfig` request."""

_is_wildcard: Final = re.compile(r"\[?(?:[0:]*:ffff:)?[0.:]*\]?", re.IGNORECASE).fullmatch
"""Matches all spellings of 0.0.0.0 and [::], and the empty host."""


class Addresses(NamedTuple):
    """Addresses of a member as `host:port`: for clients, and for other members ("" if not announced)."""

    client: str
    peer: str = ""
    directory: int = 0
    """Id of the member's data directory, by which other members recognise it; 0 if not announced."""
    is_published: bool = False
    """Whether the member's settings ask for `client` in /zookeeper/config."""
    avoids_leadership: bool = False
    """Whether the member leads only when no other member can (`coord.core.replica.leadership.successors`)."""


NOTHING_ANNOUNCED: Final = Addresses("")


def without_wildcard(address: str, other: str) -> str:
    """Return `address`, with the host of `other` in place of a wildcard. Return "" if neither has a real host.

    >>> without_wildcard("0.0.0.0:2181", "a:2281"), without_wildcard("b:2181", "a:2281"), without_wildcard("[::]:1", "")
    ('a:2181', 'b:2181', '')
    """
    if not address:
        return ""

    port = address.rpartition(":")[2]
    for candidate in (address, other):
        host = candidate.rpartition(":")[0]
        if not _is_wildcard(host):
            return f"{host}:{port}"
    return ""


def configuration_text(membership: Membership, announced: Mapping[MemberId, Addresses]) -> bytes:
    r"""Return the data of /zookeeper/config. `announced` has the addresses that the members have announced themselves.

    A cluster of one has a line only if its member has a peer address and publishes its client address. That is how
    ZooKeeper behaves with `standaloneEnabled=false`.

    >>> from coord.core.raft import Configuration
    >>> two = Membership(26, Configuration((1, 2), infos=(MemberInfo(1, "a:7001"), MemberInfo(2, "b:7001"))))
    >>> configuration_text(two, {1: Addresses("a:2181"), 2: Addresses("b:2181")})
    b'server.1=a:7001:1:participant\nserver.2=b:7001:1:participant\nversion=1a'
    """
    peers = {}
    clients = {}
    infos = _collect_infos(membership, announced)
    for info in infos:
        own = announced.get(info.member, NOTHING_ANNOUNCED)
        # A wildcard or missing peer host is replaced by the first of these that exists: the host that the other members
        # share (only after a `reconfig`), the host of this member's client address, or `NO_HOST`.
        peer = _on_common_host(info, infos) or info.address or f":{NO_PEER_PORT}"
        peers[info.member] = without_wildcard(peer, own.client) or without_wildcard(peer, f"{NO_HOST}:")
        clients[info.member] = without_wildcard(_requested_client(info, own), peer)

    # A single server looks like a standalone ZooKeeper.
    if len(infos) <= 1 and not any(info.address and clients[info.member] for info in infos):
        return b""
    # With the client addresses of only some voters, clients would abandon the other voters.
    if not all(clients[voter] for voter in membership.configuration.voters):
        clients = {}
    lines = [replace(info, address=peers[info.member], client=clients.get(info.member, "")) for info in infos]
    return _format_config(membership, lines)


def requested_text(membership: Membership, announced: Mapping[MemberId, Addresses]) -> bytes:
    """Return the reply to a `reconfig`: all members, with their addresses as the operator has written them.

    Scripts look for their own line in the reply, even if it has a wildcard. No client connects to these addresses.
    """
    lines = [
        replace(
            info,
            address=info.address or f"{NO_HOST}:{NO_PEER_PORT}",
            client=_requested_client(info, announced.get(info.member, NOTHING_ANNOUNCED)),
        )
        for info in _collect_infos(membership, announced)
    ]
    return _format_config(membership, lines)


def _collect_infos(membership: Membership, announced: Mapping[MemberId, Addresses]) -> list[MemberInfo]:
    """Return the information about each member. A missing peer address is replaced by the announced address."""
    present = membership.configuration
    known = {info.member: info for info in present.infos}
    infos = [known.get(member, MemberInfo(member, "")) for member in present.members]
    return [replace(info, address=info.address or announced.get(info.member, NOTHING_ANNOUNCED).peer) for info in infos]


def _on_common_host(info: MemberInfo, infos: list[MemberInfo]) -> str:
    """Return the peer address from a `reconfig`, with the host of all other members in place of a wildcard. Return ""
    if they have no common host. A member that connects to a wildcard reaches its own machine."""
    hosts = {other.address.rpartition(":")[0] for other in infos}
    real_hosts = {host for host in hosts if not _is_wildcard(host)}
    if not info.is_from_reconfig or len(real_hosts) != 1:
        return ""
    return without_wildcard(info.address, f"{real_hosts.pop()}:")


def _requested_client(info: MemberInfo, own: Addresses) -> str:
    """Return the client address that the operator has asked to publish for a member, or ""."""
    if own.is_published:
        return own.client
    return info.client if info.is_from_reconfig else ""


def _format_config(membership: Membership, infos: list[MemberInfo]) -> bytes:
    """Return a line for each member, and then the version without a newline.

    Members use one port for all communication with each other, while ZooKeeper has one for data and one for elections.
    The ZooKeeper parser that Curator uses requires two different ports, so the text has a placeholder port.
    """
    lines = []
    for info in infos:
        is_observer = info.member in membership.configuration.learners and not info.awaits_vote
        role = "observer" if is_observer else "participant"
        line = f"server.{info.member}={info.address}:{info.election or NO_ELECTION_PORT}:{role}"
        lines.append(f"{line};{info.client}" if info.client else line)
    return "\n".join([*lines, f"version={membership.index:x}"]).encode()
