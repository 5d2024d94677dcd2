"""Calls of `coord.admin` for tests that have a client for threads."""

from collections.abc import Awaitable, Callable
from typing import Concatenate

from coord.admin import Admin
from coord_client.sync import Client
from coord_client.sync._facade import unwrap_facades


def operate[**P, T](
    client: Client, call: Callable[Concatenate[Admin, P], Awaitable[T]], *args: P.args, **kwargs: P.kwargs
) -> T:
    """Call a method of `Admin` with the session of `client`, and block: `operate(client, Admin.snapshot)`."""
    portal, (target,) = unwrap_facades(client)

    async def run() -> T:
        return await call(Admin(target), *args, **kwargs)

    result: T = portal.call(run)
    return result
