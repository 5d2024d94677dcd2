"""The settings must fit the data directory."""

from pathlib import Path

import pytest
import trio

from coord.backup.bootstrap import NewMember, bootstrap_member
from coord.backup.zookeeper_import.conversion import convert
from coord.cli.servers.serve import resolve_settings
from coord.core.raft.types import LogId, MemberId
from coord.server.configuration.settings import ConfigError, Settings
from coord.server.configuration.stored import check_stored_members
from coord.server.server import check_start, serve
from coord.server.storage.files import RealFiles
from coord.server.storage.store import Store
from coord.testing.local.ports import LOOPBACK
from coord_protocol.address import Address
from tests.backup.building import BOOTSTRAP_MS
from tests.backup.zookeeper_import.old_trees import FINGERPRINT, tree_with

MEMBER = MemberId(2)


def member_of(addresses: dict[int, str], member: int = MEMBER) -> NewMember:
    members = {MemberId(number): address for number, address in addresses.items()}
    return NewMember(MemberId(member), members, BOOTSTRAP_MS, directory=member)


def bootstrapped(directory: Path, new: NewMember) -> LogId:
    return bootstrap_member(*convert(tree_with({}), 9, FINGERPRINT), new, RealFiles(str(directory))).log_id


def test_id_comes_from_the_directory_unless_it_is_given(tmp_path: Path) -> None:
    bootstrapped(tmp_path, member_of({2: ""}))

    assert resolve_settings(None, {"data": str(tmp_path)}).id == 2
    assert resolve_settings(None, {"data": str(tmp_path), "id": 1}).id == 1, "the server then refuses the directory"


LISTED = {1: Address("a", 2281), 2: Address("b", 2281)}


@pytest.mark.parametrize(
    "settings", [Settings(id=2), Settings(id=2, peer=LISTED[2]), Settings(id=2, members={2: LISTED[2]})]
)
def test_member_refuses_the_settings_of_a_single_server(settings: Settings) -> None:
    with pytest.raises(ConfigError, match="give --members 1=a:2281,2=b:2281"):
        check_stored_members(settings, member_of({1: "a:2281", 2: "b:2281"}).configuration)


def test_suggested_members_are_quoted_for_the_shell() -> None:
    with pytest.raises(ConfigError, match=r"give --members '1=\[::1\]:2281,2=b:2281'"):
        check_stored_members(Settings(id=2), member_of({1: "[::1]:2281", 2: "b:2281"}).configuration)


@pytest.mark.parametrize("settings", [Settings(id=2, members=LISTED), Settings(id=2, peer=LISTED[2], join=LISTED[1])])
@pytest.mark.parametrize("address", ["", "b:2281"])
def test_single_server_refuses_the_settings_of_a_member(settings: Settings, address: str) -> None:
    with pytest.raises(ConfigError, match="has the data of a single server"):
        check_stored_members(settings, member_of({2: address}).configuration)


async def test_restored_member_does_not_serve_without_its_list(tmp_path: Path) -> None:
    bootstrapped(tmp_path, member_of({1: "a:2281", 2: "b:2281"}))

    with pytest.raises(ConfigError, match="belongs to a member of a cluster"):
        await serve(Settings(id=2, data=tmp_path, client=Address(LOOPBACK, 0)), lambda _: trio.sleep(0))


@pytest.mark.parametrize("has_started", [False, True], ids=["empty", "stopped before it met its cluster"])
async def test_member_without_data_does_not_become_a_single_server(tmp_path: Path, has_started: bool) -> None:
    if has_started:
        Store.open(RealFiles(str(tmp_path)), MEMBER).close()
    before = sorted(tmp_path.rglob("*"))
    settings = Settings(id=2, data=tmp_path, client=Address(LOOPBACK, 0), peer=Address(LOOPBACK, 0))

    with pytest.raises(ConfigError, match="--members or --join"):
        await check_start(settings)
    with pytest.raises(ConfigError, match="--members or --join"):
        await serve(settings, lambda _: trio.sleep(0))

    assert sorted(tmp_path.rglob("*")) == before


async def test_single_server_with_data_may_have_a_peer_address(tmp_path: Path) -> None:
    bootstrapped(tmp_path, member_of({2: ""}))
    settings = Settings(id=2, data=tmp_path, client=Address(LOOPBACK, 0), peer=Address(LOOPBACK, 0))

    await serve(settings, lambda _: trio.sleep(0))


@pytest.mark.parametrize(
    ("peer", "members", "address"),
    [
        (None, LISTED, "b:2281"),
        (Address("0.0.0.0", 2281), LISTED, "b:2281"),
        (Address("0.0.0.0", 9), LISTED, "b:9"),
        (Address("clone", 2281), LISTED, "clone:2281"),
        (Address("0.0.0.0", 2281), {}, "0.0.0.0:2281"),
    ],
)
def test_list_of_members_does_not_hide_another_listening_address(
    peer: Address | None, members: dict[int, Address], address: str
) -> None:
    assert Settings(id=2, peer=peer, members=members).listening_address == address
