"""A member that cannot listen on its address in `members` names the likely mistake."""

import socket
from dataclasses import replace

import pytest

from coord.server.configuration.settings import Settings, TlsSettings
from coord.server.network.listeners import CannotListen, try_to_listen
from coord.testing.local.ports import free_ports
from coord_protocol.address import Address


def loopback(port: int) -> Address:
    return Address("127.0.0.1", port)


async def read_error(settings: Settings) -> str:
    with pytest.raises(CannotListen, match="cannot listen for members") as raised:
        await try_to_listen(settings, skips_used=False)
    return str(raised.value)


@pytest.mark.parametrize(("host", "is_tls_port"), [("127.0.0.1", False), ("localhost", False), ("127.0.0.1", True)])
async def test_port_for_clients_in_members_is_named(host: str, is_tls_port: bool) -> None:
    plain, tls, peer = free_ports(3)
    members = {1: Address(host, tls if is_tls_port else plain)}
    settings = Settings(client=loopback(plain), tls=TlsSettings(client=loopback(tls)), members=members)

    error = await read_error(settings)

    assert "port for clients" in error
    assert "--peer" not in error
    await try_to_listen(replace(settings, members={1: Address(host, peer)}), skips_used=False)


@pytest.mark.parametrize("first_host", ["127.0.0.1", "192.0.2.1"], ids=["same machine", "other machine"])
async def test_forgotten_id_is_named(first_host: str) -> None:
    client, first, second = free_ports(3)
    settings = Settings(client=loopback(client), members={1: Address(first_host, first), 2: loopback(second)})

    with socket.create_server(loopback(first)):
        assert "--id" in await read_error(settings)
        await try_to_listen(replace(settings, id=2), skips_used=False)


async def test_address_of_peer_is_not_blamed_on_members() -> None:
    client, peer = free_ports(2)
    settings = Settings(client=loopback(client), peer=loopback(client), members={1: loopback(peer)})

    error = await read_error(settings)

    assert "--peer" in error
    assert "--members" not in error
