"""Reads whose answers ACLs may filter, repeated with operator rights if this process has them."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from coord.admin.operators import as_operator
from coord.cli.common.exit_codes import AS_SUPERUSER
from coord_client import Client
from coord_protocol.errors import NotOperator

HIDDEN_BY_ACLS: Final = f"note: ACLs hide some paths or names; to see all, {AS_SUPERUSER}"


async def read_unfiltered[T](
    client: Client, read: Callable[[Client], Awaitable[T]], is_filtered: Callable[[T], bool]
) -> T:
    """Return the result of `read`, repeating the read as an operator if ACLs have hidden a part of it.

    `is_filtered` tells whether a result is incomplete. If this process cannot get operator rights, the filtered result
    is returned.
    """
    results: list[T] = []

    async def read_all(reader: Client) -> None:
        result = await read(reader)
        results.append(result)
        if is_filtered(result):
            raise NotOperator  # makes `as_operator` try again

    with suppress(NotOperator):
        await as_operator(client, read_all)
    return results[-1]
