"""End the connections whose credentials were removed from the server's files.

Passwords and certificates are checked when a connection begins, and a connection can stay open for years. A connection
is closed if its user or its CA is removed. A new password or a renewed certificate closes no connection.

An unreadable or invalid file has no effect, because `Secrets` keeps its earlier version. A file with several CAs can be
valid while it is half written, so a CA counts as removed only after the files have been checked again.
"""

from collections import deque
from collections.abc import Callable
from typing import Final, NoReturn

import trio

from coord.core.frontend.inputs import LoginsChanged
from coord.server.network.hub import SocketHub
from coord.server.security.secrets import Secrets
from coord.server.security.tls import CaKeys

POLL_INTERVAL: Final = 1.0  # seconds between two looks at the secrets in memory
CA_POLLS: Final = 4  # polls that must all miss a CA; they span more than `secrets.CHECK_INTERVAL`


async def close_revoked_connections(
    secrets: Secrets, hub: SocketHub, post: Callable[[LoginsChanged], None]
) -> NoReturn:
    """Close the connections of removed users and CAs, until cancelled. `post` passes an input to the replica."""
    client_cas: deque[CaKeys] = deque([secrets.client_cas()], CA_POLLS)
    member_cas: deque[CaKeys] = deque([secrets.member_cas()], CA_POLLS)
    users = secrets.sasl_users()
    digest = secrets.super_digest()

    while True:
        await trio.sleep(POLL_INTERVAL)

        # Each reload creates new objects. Equal values could hide a user that was added and removed again.
        if secrets.sasl_users() is not users or secrets.super_digest() is not digest:
            users = secrets.sasl_users()
            digest = secrets.super_digest()
            post(LoginsChanged())

        member_cas.append(secrets.member_cas())
        hub.peers.close_distrusted(CaKeys().union(*member_cas))
        client_cas.append(secrets.client_cas())
        await hub.clients.close_distrusted(CaKeys().union(*client_cas))
