"""Quotas for the tests of the client."""

from coord.cli.znodes.quota import format_limits
from coord.core.state.znodes.quotas import LIMITS, QUOTA_PATH
from coord_client import Client


async def limit(client: Client, subtree: str, **limits: int) -> None:
    """Create `subtree` if it is missing, and replace its quota."""
    await client.ensure_path(subtree)
    await client.put(QUOTA_PATH + subtree + LIMITS, format_limits(**limits), make_parents=True)
