"""Comparisons between lists of servers, and the checks that keep a client on the tree that its user means."""

from collections.abc import Iterable
from typing import Final

from coord_protocol.address import Address, parse_hosts

DEFAULT_SERVERS: Final = "127.0.0.1:2181"
LOCAL_HOSTS: Final = ("localhost", "127.0.0.1", "::1")


def has_other_servers(servers: str | None, meant: str | None) -> bool:
    """Return whether `servers` contains an address that is not in `meant`. Return False if either list is missing."""
    if not servers or not meant:
        return False
    try:
        addresses, _ = parse_hosts(servers)
        meant_addresses, _ = parse_hosts(meant)
    except ValueError:  # COORD_SERVERS is invalid, and was not checked because the caller has given servers
        return True
    return not set(addresses).issubset(meant_addresses)


def shares_a_server(servers: str, others: str) -> bool:
    """Return whether two lists name the same cluster, as far as their texts tell. An invalid list names none.

    >>> shares_a_server("zk1,zk4", "ZK1:2181,zk2/shop"), shares_a_server("zk1:2182", "zk1")
    (True, False)
    """
    try:
        addresses, _ = parse_hosts(servers)
        other_addresses, _ = parse_hosts(others)
    except ValueError:
        return False
    return not _normalize(addresses).isdisjoint(_normalize(other_addresses))


def is_default_tree(servers: str) -> bool:
    """Return whether a list leads to the same znodes as `DEFAULT_SERVERS`.

    >>> [is_default_tree(servers) for servers in ("localhost/", "localhost/shop", "zk1")]
    [True, False, False]
    """
    return shares_a_server(servers, DEFAULT_SERVERS) and not parse_hosts(servers)[1]


def refuse_dropped_root(servers: str, replaced: str, source: str) -> None:
    """Raise `ValueError` if `servers` has no root, and takes the place of the servers of `source`, which have one.

    Without its root, a process would take other locks than the application's other processes. Keeping the root would be
    a guess too, because the caller's paths may already begin with it. A final "/" drops the root on purpose.
    """
    _, root = parse_hosts(replaced)
    if root and "/" not in servers:
        raise ValueError(
            f"the servers {servers} lack the root {root} of {source}; append {root} to keep it, or / to drop it"
        )


def _normalize(addresses: Iterable[Address]) -> set[tuple[str, int]]:
    return {("localhost" if host in LOCAL_HOSTS else host.lower(), port) for host, port in addresses}
