"""Parameters that client and server negotiate in the handshake."""

import pytest

from coord.raft.types import MemberId
from coord_protocol.frames import frame
from coord_protocol.requests import ConnectRequest, ConnectResponse, ExistsRequest, OpCode, SetDataRequest
from tests.replica.world import World

pytestmark = pytest.mark.also_at_readers


def greet(request: ConnectRequest) -> ConnectResponse:
    world = World()
    client = world.client()
    client.send(frame(request.encode()))
    world.settle()
    return client.welcome()


@pytest.mark.parametrize(
    ("asked", "given"), [(-1, 2000), (0, 2000), (2001, 2001), (60_000, 60_000), (2**31 - 1, 60_000)]
)
def test_session_timeout_is_limited(asked: int, given: int) -> None:
    assert greet(ConnectRequest(0, 0, asked, 0, bytes(16), False)).timeout_ms == given


@pytest.mark.parametrize(("asked", "answered"), [(None, None), (False, False), (True, False)])
def test_response_has_read_only_field_only_if_the_request_has_it(asked: bool | None, answered: bool | None) -> None:
    """Clients up to 3.3 do not know the field `readOnly`, and would treat the byte as part of the next packet."""
    assert greet(ConnectRequest(0, 0, 5000, 0, bytes(16), asked)).read_only is answered


@pytest.mark.parametrize("version", [10, 12, 42, -1])
def test_unknown_protocol_version_is_answered_with_zookeepers(version: int) -> None:
    """ClickHouse's client uses such versions to request extensions from its own server."""
    assert greet(ConnectRequest(version, 0, 5000, 0, bytes(16), False)).protocol_version == 0


@pytest.mark.parametrize("password", [None, b"", bytes(100)])
def test_password_is_ignored_without_a_session(password: bytes | None) -> None:
    response = greet(ConnectRequest(0, 0, 5000, 0, password, False))
    assert response.session_id > 0
    assert response.password is not None
    assert len(response.password) == 16


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_isolated_server_disconnects_a_client_shortly_before_its_session_can_expire(role: str) -> None:
    world = World(3)
    member = world.leader.member if role == "leader" else world.leader.member % 3 + 1
    client = world.client(member)
    timeout = client.connect().timeout_ms / 1000
    world.cut_off = {MemberId(member)}

    world.pass_time(timeout - 0.2)
    assert not client.is_closed
    world.pass_time(0.2)

    assert client.is_closed


@pytest.mark.parametrize("opcode", [OpCode.EXISTS, OpCode.SET_DATA])
def test_busy_client_is_disconnected_in_time_while_its_server_still_knows_a_leader(opcode: OpCode) -> None:
    world = World(3)
    follower = next(one for one in world.replicas.values() if one is not world.leader)
    client = world.client(follower.member)
    client.send(frame(ConnectRequest(0, 0, 2000, 0, bytes(16), False).encode()))
    world.settle()
    session = client.welcome().session_id
    world.unheard = {follower.member}

    for _ in range(40):
        client.request(opcode, ExistsRequest("/", False) if opcode is OpCode.EXISTS else SetDataRequest("/", b"", -1))
        world.pass_time(0.05)

    assert follower.raft.leader is not None
    assert world.leader.machine.leases.session(session) is not None
    assert client.is_closed
