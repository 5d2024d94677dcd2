"""Tests of `ValidityScope`: it ends before the grant does, and its end is final."""

import anyio

from coord_client._runtime.validity import ValidityScope
from tests.client.backends import block, on_both_backends


@on_both_backends
async def test_work_continues_while_grant_is_confirmed() -> None:
    validity = ValidityScope("/lock", anyio.current_time() + 2.0)
    with validity.cancelling():
        for _ in range(5):
            await anyio.sleep(1.0)
            validity.extend(anyio.current_time() + 2.0)

    assert validity.lost is None


@on_both_backends
async def test_confirmation_after_deadline_is_ignored() -> None:
    """The work may have been cancelled by then. A late confirmation would make it look complete."""
    deadline = anyio.current_time() + 2.0
    validity = ValidityScope("/lock", deadline, is_lease=True)
    with validity.cancelling():
        block(3.0)
        validity.extend(anyio.current_time() + 60.0)

    assert validity.deadline == deadline
    assert validity.lost == "the lease could not be confirmed in time"


@on_both_backends
async def test_first_reason_is_kept() -> None:
    validity = ValidityScope("/lock", anyio.current_time() + 2.0)
    with validity.cancelling():
        validity.end("it was revoked")
        validity.end("the client was closed")
        await anyio.sleep(600)

    assert validity.lost == "it was revoked"


@on_both_backends
async def test_deadline_is_the_reason_after_a_pause() -> None:
    """The event of the expired session's znode waits in the socket. It must not blame another client."""
    validity = ValidityScope("/lock", anyio.current_time() + 2.0)
    with validity.cancelling():
        block(3.0)
        validity.end("another client changed its znode: DELETED")

    assert validity.lost == "the session could not be confirmed in time"
