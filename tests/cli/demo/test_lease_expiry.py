"""The demo checks what it says about the lease. In these tests, another client makes each statement false."""

import pytest

from coord.cli.common.exit_codes import Failure
from coord.cli.demo.lease_expiry import KEY, LOCK, show_lease_expiry
from coord_client import connect, sync

pytestmark = pytest.mark.ci


async def test_step_fails_when_the_lease_ends_early(coord_address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.cli.demo.lease_expiry.TTL", 600.0)

    def release_lease(_: str) -> None:
        with sync.connect(coord_address) as other:
            other.lock(LOCK).lease("ann").release()

    async with connect(coord_address) as client:
        with pytest.raises(Failure, match="ended after only"):
            await show_lease_expiry(client, release_lease)


async def test_step_fails_when_the_key_outlives_the_lease(coord_address: str) -> None:
    def make_key_persistent(_: str) -> None:
        with sync.connect(coord_address) as other:
            other.delete(KEY)
            other.create(KEY)

    async with connect(coord_address) as client:
        with pytest.raises(Failure, match="still exists"):
            await show_lease_expiry(client, make_key_persistent)
