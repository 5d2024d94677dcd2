"""Single writes of recipes with an optional fence. Only a write with a fence becomes a transaction."""

from coord_client._operations.base_client import BaseClient
from coord_client._operations.parents import Parent, commit_below
from coord_client._operations.transaction import Check, Create, Delete, Set, fencing
from coord_protocol.paths import parent_of
from coord_protocol.requests import CreateMode


async def write(client: BaseClient, operation: Set | Delete, fence: Check | None) -> None:
    """Apply `operation`. Raises its error, or `LockLost`."""
    if fence is not None:
        await client.multi([operation, *fencing(fence)])
    elif isinstance(operation, Set):
        await client.set(*operation)
    else:
        await client.delete(*operation)


async def create(client: BaseClient, path: str, data: bytes, fence: Check | None) -> None:
    """Create a persistent znode and its missing parents. Raises `NodeExists`, `LockLost`."""
    if fence is None:
        await client.create(path, data, make_parents=True)
    else:
        parent = Parent(parent_of(path), mode=CreateMode.PERSISTENT)
        await commit_below(client, parent, [Create(path, data), *fencing(fence)])
