"""Refuses a call of a job inside a run of the same job. It would find its tick used up, and skip its work silently."""

import os
from typing import Final

from coord_client._grants.context import current_blocks
from coord_client._grants.grant import GrantKind
from coord_client._operations.base_client import BaseClient
from coord_protocol.errors import BadArguments
from coord_protocol.jobs import LOCK
from coord_protocol.paths import join

RUNS_VARIABLE: Final = "COORD_RUNS"
"""Environment variable with the znode names of the runs around a process. A name is unique, so it needs no root."""


async def refuse_nested_call(client: BaseClient, path: str) -> None:
    """Raise `BadArguments` in the block of this client's run of the job, and in a descendant of a run's command."""
    lock = join(path, LOCK)
    is_nested = any(
        grant.kind is GrantKind.ROLE and grant.work.lock_path == lock and grant in client.session.grants.held
        for grant in current_blocks()
    )
    for name in os.environ.get(RUNS_VARIABLE, "").split():  # a daemon keeps the names after these runs have ended
        is_nested = is_nested or await client.exists(join(lock, name)) is not None
    if is_nested:
        remedy = "do the work directly, or give the inner call another path"
        raise BadArguments(path, remedy, summary="called inside a run of the same job")
