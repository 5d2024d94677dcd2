"""ZooKeeper's `reconfig` request, as its clients send it."""

import pytest

from coord_protocol.errors import Code
from coord_protocol.requests import AuthPacket, GetDataRequest, GetDataResponse, OpCode, ReconfigRequest
from tests.replica.test_members import SECONDS, operator, parts
from tests.replica.world import MEMBER_CHANGE_TIMEOUT, Client, World


def reconfig(
    client: Client, joining: str = "", leaving: str = "", whole: str = "", version: int = -1
) -> tuple[int, str]:
    client.request(OpCode.RECONFIG, ReconfigRequest(joining, leaving, whole, version))
    client.world.pass_time(SECONDS)
    _, _, code, body = client.take()
    return code, (GetDataResponse.decode(body).data or b"").decode() if code == 0 else ""


def test_reconfig_adds_and_removes_as_zookeeper_does() -> None:
    """The answer is the data of /zookeeper/config after the change."""
    world = World(3)
    client = operator(world)
    observer = "server.100=127.0.0.1:7001:7002:observer;0.0.0.0:7003"
    code, text = reconfig(client, joining=observer)
    assert code == 0
    assert observer in text.split("\n")
    shown = client.call(OpCode.GET_DATA, GetDataRequest("/zookeeper/config", False), GetDataResponse).data
    assert shown == text.encode()
    version = int(text.rpartition("version=")[2], 16)
    assert reconfig(client, leaving="100", version=version + 1)[0] == Code.BAD_VERSION
    code, text = reconfig(client, leaving="100", version=version)
    assert code == 0
    assert "server.100" not in text


def test_reconfig_accepts_removal_of_a_removed_member() -> None:
    """As in ZooKeeper: a script that takes a server down may be repeated."""
    world = World(3)
    client = operator(world)
    observer = "server.100=127.0.0.1:7001:7002:observer;0.0.0.0:7003"
    assert reconfig(client, leaving="7")[0] == 0
    assert "server.100" in reconfig(client, joining=observer, leaving="7")[1]

    code, text = reconfig(client, leaving="7,100")

    assert code == 0
    assert "server.100" not in text
    assert "server.3" in text


def test_reconfig_checks_the_version_before_the_rights() -> None:
    world = World(3)
    stranger = world.client(address="127.0.0.1")
    stranger.connect()
    version = world.leader.machine.members.membership.index
    assert reconfig(stranger, leaving="2", version=version + 99)[0] == Code.BAD_VERSION
    assert reconfig(stranger, leaving="2", version=-1)[0] == Code.NO_AUTH


def test_reconfig_may_follow_the_super_password_directly() -> None:
    """ZooKeeper's Java client sends its next request without waiting for the answer to `auth`."""
    world = World(super_digest="super:D/InIHSb7yEEbrWz8b9l71RjZJU=")
    client = world.client()
    client.connect()
    client.request(OpCode.AUTH, AuthPacket(0, "digest", b"super:test"), -4)
    client.request(OpCode.RECONFIG, ReconfigRequest("server.100=nowhere:1:2:observer", "", "", -1))

    world.pass_time(SECONDS)

    assert [client.take()[2] for _ in range(2)] == [0, 0]


def test_reconfig_accepts_a_complete_new_list() -> None:
    world = World(3)
    client = operator(world)
    world.join(4)
    servers = ",".join(f"server.{member}=host{member}:2281:3888:participant;2181" for member in (1, 2, 4))
    code, text = reconfig(client, whole=servers)
    assert code == 0
    assert [line.split("=")[0] for line in text.split("\n")] == ["server.1", "server.2", "server.4", "version"]
    assert parts(world) == ([1, 2, 4], [])


@pytest.mark.parametrize("joining", ["", "bad", "server.x=a:1:2", "server.4=a:1", "server.4=a:1:99999", "4=a:1:2"])
def test_invalid_reconfig_is_refused(joining: str) -> None:
    world = World(1)
    assert reconfig(operator(world), joining=joining)[0] == Code.BAD_ARGUMENTS


def test_reconfig_fails_if_the_new_member_never_starts() -> None:
    world = World(3)
    client = operator(world)
    client.request(OpCode.RECONFIG, ReconfigRequest("server.4=nowhere:1:2", "", "", -1))
    world.pass_time(MEMBER_CHANGE_TIMEOUT + 0.4)
    assert client.take()[2] == Code.NEW_CONFIG_NO_QUORUM


def test_reconfig_is_off_by_default() -> None:
    world = World(3, reconfig=False)
    assert reconfig(operator(world), leaving="2")[0] == Code.RECONFIG_DISABLED
