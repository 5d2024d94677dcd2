"""Applications and their clients, for a `World`."""

from coord.core.state.znodes.applications import record_of
from coord_protocol.errors import Code
from coord_protocol.extensions import EXTENSIONS_VERSION
from coord_protocol.requests import ANY_VERSION, SetDataRequest
from tests.core.world import Client, World


def subject(name: str, number: int = 1) -> str:
    """Return the subject of an application's certificate. Each rekey increases `number`."""
    return f"CN=coord-app:{name}.{number:012x}"


def connect_as(
    world: World, certificate: str = "", member: int = 1, *, is_operator: bool = False, name: str = ""
) -> Client:
    client = world.client(member, subject=certificate, is_operator=is_operator)
    assert client.connect(version=EXTENSIONS_VERSION, name=name).session_id
    return client


def add_applications(world: World, *names: str) -> Client:
    """Add applications, and return the operator. All ACLs are open, so that only the boundaries protect anything."""
    operator = connect_as(world, is_operator=True)
    for name in names:
        assert operator.create(f"/{name}").code == Code.OK
        assert operator.create(record_of(name), subject(name).encode()).code == Code.OK
    return operator


def rekey(name: str, number: int = 2) -> SetDataRequest:
    """Return the write that replaces the application's certificate with `subject(name, number)`."""
    return SetDataRequest(record_of(name), subject(name, number).encode(), ANY_VERSION)
