"""The demo checks what it says about the lease. In these tests, another client makes each statement false."""

import pytest
from rich.text import Text

from coord.cli.common.exit_codes import Failure
from coord.cli.demo.lease_expiry import KEY, LOCK, show_lease_expiry
from coord.cli.demo.narrator import Narrator
from coord_client import connect, sync

pytestmark = pytest.mark.ci


async def test_step_fails_when_the_lease_ends_early(coord_address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.cli.demo.lease_expiry.TTL", 600.0)

    def release_lease(line: Text) -> None:
        if "bob waits" not in line:
            return
        with sync.connect(coord_address) as other:
            other.lock(LOCK).lease("ann").release()

    async with connect(coord_address) as client:
        with pytest.raises(Failure, match="ended after only"):
            await show_lease_expiry(client, Narrator(release_lease))


async def test_step_fails_when_the_key_outlives_the_lease(coord_address: str) -> None:
    def make_key_persistent(line: Text) -> None:
        if "bob waits" not in line:
            return
        with sync.connect(coord_address) as other:
            other.delete(KEY)
            other.create(KEY)

    async with connect(coord_address) as client:
        with pytest.raises(Failure, match="still exists"):
            await show_lease_expiry(client, Narrator(make_key_persistent))
