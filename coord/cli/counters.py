"""Detection of CRDT counters, which `coord get` and `coord set` treat as 0 until the first addition."""

from coord_client import Client
from coord_protocol.errors import ExtensionUnavailable, NoAuth
from coord_protocol.policies import DataType


async def is_counter(client: Client, path: str) -> bool:
    """Return whether `path` is in a subtree with `kind=crdt type=counter`, as far as this client can tell."""
    try:
        policy = await client.get_policy(path, inherited=True)
    except (ExtensionUnavailable, NoAuth):
        return False
    return policy is not None and policy.type is DataType.COUNTER
