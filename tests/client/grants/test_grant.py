"""Tests of the deadline of a grant: its work ends in time, and its end is final."""

import anyio

from coord_client._backends import new_backend
from coord_client._grants.grant import GrantState
from coord_client._grants.statement import cancelling
from tests.client.backends import block, on_both_backends


def grant_for(seconds: float) -> GrantState:
    return GrantState("/lock", new_backend().clock, deadline=anyio.current_time() + seconds, margin=0, grace_period=0)


def block_of(grant: GrantState):
    return cancelling(grant, new_backend().open_block(grant))


@on_both_backends
async def test_work_continues_while_grant_is_confirmed() -> None:
    grant = grant_for(2.0)
    with block_of(grant):
        for _ in range(5):
            await anyio.sleep(1.0)
            grant.extend(anyio.current_time() + 2.0)

    assert grant.lost is None


@on_both_backends
async def test_confirmation_after_deadline_is_ignored() -> None:
    """The work may have been cancelled by then. A late confirmation would make it look complete."""
    deadline = anyio.current_time() + 2.0
    grant = grant_for(2.0)
    with block_of(grant):
        block(3.0)
        grant.extend(anyio.current_time() + 60.0)

    assert grant.deadline == deadline
    assert grant.lost == "the session could not be confirmed in time"


@on_both_backends
async def test_first_reason_is_kept() -> None:
    grant = grant_for(2.0)
    with block_of(grant):
        grant.lose("it was revoked")
        grant.lose("the client was closed")
        await anyio.sleep(600)

    assert grant.lost == "it was revoked"


@on_both_backends
async def test_deadline_is_the_reason_after_a_pause() -> None:
    """The event of the expired session's znode waits in the socket. It must not blame another client."""
    grant = grant_for(2.0)
    with block_of(grant):
        block(3.0)
        grant.lose("the lock's znode was deleted")

    assert grant.lost == "the session could not be confirmed in time"
