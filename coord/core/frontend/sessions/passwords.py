"""Passwords of sessions. They are derived and need not be stored.

A password is HMAC-SHA256(cluster secret, id), truncated to the 16 bytes that ZooKeeper's handshake has room for. The
cluster secret is part of the replicated state; without the secret a client cannot forge the password of another
session. In ZooKeeper any client can forge a password, because ZooKeeper's passwords are derived from the id and a
constant. A session that was imported from ZooKeeper keeps such a password until it ends, because its client knows no
other.
"""

from coord.core.state.cluster.members import PASSWORD_BYTES
from coord.core.state.machine import Machine

SECRET_BYTES = 32
"""Length of the cluster secret, which the first leader generates."""

_ZOOKEEPER_SECRET = 0xB3415C00  # `superSecret` in ZooKeeperServer.java

# The linear congruential generator that the documentation of java.util.Random specifies.
_MULTIPLIER = 0x5DEECE66D
_INCREMENT = 0xB
_MASK = (1 << 48) - 1


def password_of_session(machine: Machine, session: int) -> bytes:
    """Return the only password with which a client can attach to the session. The cluster must be initialized."""
    if session in machine.leases.imported:
        return compute_zookeeper_password(session)
    assert machine.cluster is not None, "the first leader puts the cluster's secret into the log before anything else"
    return machine.cluster.password_of(session)


def compute_zookeeper_password(session: int) -> bytes:
    """Return the password that each ZooKeeper gives to the session with this id."""
    state = (session ^ _ZOOKEEPER_SECRET ^ _MULTIPLIER) & _MASK
    password = b""
    while len(password) < PASSWORD_BYTES:
        state = (state * _MULTIPLIER + _INCREMENT) & _MASK
        password += (state >> 16).to_bytes(4, "little")
    return password
