"""A client with the same root as the fixture `shell`."""

from collections.abc import Iterator

import pytest

from coord_client.sync import Client, connect
from tests.cli.commands import Shell


@pytest.fixture
def client(shell: Shell) -> Iterator[Client]:
    with connect(shell.servers, auth=[("digest", "ann:a")]) as client:
        yield client
