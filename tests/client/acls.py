"""Logins and checks for the tests of ACLs."""

from contextlib import AbstractAsyncContextManager
from typing import Any

import pytest

from coord.core.state.znodes.acl import digest_of
from coord_client import ACL, OPEN_ACL_UNSAFE, Client
from coord_client._connecting import open_client
from coord_protocol.errors import NoAuth
from coord_protocol.paths import join
from coord_protocol.records import Permission
from tests.client.inline_server import InlineServer


def log_in(server: InlineServer, user: str, **options: Any) -> AbstractAsyncContextManager[Client]:
    return open_client("a", auth=[("digest", f"{user}:secret")], dial=server.dial, **options)


def entry(user: str, perms: int = Permission.ALL) -> ACL:
    return ACL(perms, "digest", digest_of(f"{user}:secret".encode()))


async def everything(client: Client, path: str = "/") -> list[str]:
    """All znodes, parents first."""
    found = [path]
    for name in await client.get_children(path):
        found += await everything(client, join(path, name))
    return found


async def assert_protected(owner: Client, stranger: Client, top: str) -> None:
    """Check that `stranger` cannot change or delete a znode below `top`, nor create one that is first in a queue."""
    znodes = await everything(owner, top)
    assert len(znodes) > 1, f"nothing is created below {top}"
    for path in znodes:
        with pytest.raises(NoAuth):
            await stranger.delete(path)
        with pytest.raises(NoAuth):
            await stranger.set_acl(path, OPEN_ACL_UNSAFE)
        with pytest.raises(NoAuth):
            await stranger.create(join(path, "0"), sequence=True)
