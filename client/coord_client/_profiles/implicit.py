"""Clients whose program has named neither servers nor a profile, so that the environment has chosen their cluster.

The pytest fixtures use this module to keep a test away from the real cluster of the developer's shell.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from coord_client._profiles.settings import VARIABLES


class ImplicitClient(NamedTuple):
    """An open client: the result of `read_selector` when it was opened, and the servers that it got."""

    selector: str
    servers: str


open_clients: Final[list[ImplicitClient]] = []

refusals: dict[str, str] = {}
"""Reasons for refusing new implicit clients, by the result of `read_selector`."""


def read_selector() -> str:
    """Return the value of the variable that chooses the servers; "" if the default profile does."""
    return os.environ.get(VARIABLES["servers"]) or os.environ.get(VARIABLES["profile"], "")


@contextmanager
def implicit_client(servers: str) -> Iterator[None]:
    """List a client in `open_clients` during the block. Raises `RuntimeError` if `refusals` forbids it."""
    client = ImplicitClient(read_selector(), servers)
    if client.selector in refusals:
        raise RuntimeError(f"connect() would use {servers}: {refusals[client.selector]}")

    open_clients.append(client)
    try:
        yield
    finally:
        open_clients.remove(client)
