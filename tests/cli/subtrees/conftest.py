"""A shell and a client with the same new root, on coord and on ZooKeeper."""

import os
from collections.abc import Iterator

import pytest

from coord_client.sync import Client, connect
from tests.cli.commands import Shell
from tests.servers import SERVER_KINDS


@pytest.fixture(params=SERVER_KINDS)
def shell(request: pytest.FixtureRequest) -> Shell:
    """A shell whose root is a new znode."""
    server = request.getfixturevalue(f"{request.param}_address")
    root = f"/cli-{os.urandom(8).hex()}"
    assert Shell(server).ask("create", root).code == 0
    return Shell(f"{server}{root}")


@pytest.fixture
def client(shell: Shell) -> Iterator[Client]:
    with connect(shell.servers, auth=[("digest", "ann:a")]) as client:
        yield client
