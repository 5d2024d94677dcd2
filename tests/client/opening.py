"""Clients of an `InlineServer`, without randomness."""

from contextlib import AbstractAsyncContextManager
from typing import Any, cast

from coord_client import Client, sync
from coord_client._connecting import open_client
from coord_client._session.connecting.host_provider import HostProvider
from coord_client.sync._facade import ClientFacade
from coord_client.sync._process import get_portal
from coord_protocol.address import Address
from tests.client.inline_server import InlineServer


def ordered_hosts(*addresses: Address) -> HostProvider:
    """A host provider that tries the servers in the given order, with pauses of full length."""
    return HostProvider(list(addresses), shuffle=lambda _: None, jitter=lambda: 1.0)


def client_of(
    server: InlineServer,
    *,
    hosts: str = "a:1",
    timeout: float = 10.0,
    name: str | None = None,
    retry_timeout: float | None = None,
) -> AbstractAsyncContextManager[Client]:
    """A client that connects to the server, whatever the host names are."""
    return open_client(
        hosts,
        session_timeout=timeout,
        name=name,
        retry_timeout=retry_timeout,
        prefer_near=False,
        rng=server.rng,
        dial=server.dialler(name or ""),
        host_provider=ordered_hosts(Address("a", 1), Address("b", 2)),
    )


def open_sync_client(hosts: str | None = None, **options: Any) -> sync.Client:
    """Like `coord_client.sync.connect`, with the further arguments of `open_client`."""
    return cast("sync.Client", ClientFacade.opened(open_client(hosts, **options), get_portal()))


def cut(server: InlineServer, client: Client) -> None:
    """Close the client's connection."""
    for link in server.links:
        if link.session_id == client.session_id:
            link.cut()
