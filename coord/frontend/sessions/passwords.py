"""Passwords of sessions and secrets of leases. They are derived and need not be stored.

A password is HMAC-SHA256(cluster secret, id), truncated to the 16 bytes that ZooKeeper's handshake has room for. The
cluster secret is part of the replicated state; without the secret a client cannot forge the password of another
session. In ZooKeeper any client can forge a password, because ZooKeeper's passwords are derived from the id and a
constant.
"""

import hmac

PASSWORD_BYTES = 16

SECRET_BYTES = 32
"""Length of the cluster secret, which the first leader generates."""


def password_of(cluster_secret: bytes, lease: int) -> bytes:
    """Return the password of a session, or the secret of a lease, with the id `lease`."""
    return hmac.digest(cluster_secret, lease.to_bytes(8, "big", signed=True), "sha256")[:PASSWORD_BYTES]


def is_password_of(password: bytes | None, cluster_secret: bytes, lease: int) -> bool:
    """Return whether `password` belongs to the session or lease. The comparison takes constant time, so that the
    response time reveals nothing."""
    return hmac.compare_digest(password or b"", password_of(cluster_secret, lease))
