"""An error describes the outcome of the whole command, and not only of its last request."""

import pytest

from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.exit_codes import ExitCode, Failure
from coord_client import Client

pytestmark = pytest.mark.e2e


def test_unsent_request_after_a_write_has_an_unknown_outcome(coord_address: str) -> None:
    async def write_twice(client: Client) -> None:
        await client.set("/", b"")
        await client.session.close()
        await client.set("/", b"")

    with pytest.raises(Failure) as caught:
        ClusterOptions(coord_address).run(write_twice, writes=True)

    assert caught.value.exit_code == ExitCode.UNREACHABLE
    assert "outcome unknown" in caught.value.message
