"""A member that was imported, restored or recovered starts with `coord serve --data DIRECTORY` alone."""

from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from coord.backup.bootstrap import NewMember, bootstrap_member
from coord.backup.zookeeper_import.conversion import convert
from coord.cli.servers.serve import settings_of
from coord.core.raft.membership import encode_configuration
from coord.core.raft.ready import NO_TOKEN, Persist
from coord.core.raft.types import EntryBatch, Index, LogId, MemberId
from coord.server.configuration.settings import ConfigError
from coord.server.configuration.stored import stored_peer_address
from coord.server.storage.files import RealFiles
from coord.server.storage.store import Store
from coord.testing.local.ports import LOOPBACK, free_ports
from coord_protocol.address import Address
from tests.backup.building import BOOTSTRAP_MS
from tests.backup.zookeeper_import.keeper import client_of
from tests.backup.zookeeper_import.old_trees import FINGERPRINT, tree_with
from tests.cli.commands import Shell

MEMBER = MemberId(2)


def member_of(addresses: dict[int, str], member: int = MEMBER) -> NewMember:
    members = {MemberId(number): address for number, address in addresses.items()}
    return NewMember(MemberId(member), members, BOOTSTRAP_MS, directory=member)


def bootstrapped(directory: Path, new: NewMember) -> LogId:
    return bootstrap_member(*convert(tree_with({}), 9, FINGERPRINT), new, RealFiles(str(directory))).log_id


def address_in(directory: Path) -> Address | None:
    with closing(Store.open(RealFiles(str(directory)), MEMBER)) as store:
        return stored_peer_address(store, MEMBER)


def test_id_comes_from_the_directory_unless_it_is_given(tmp_path: Path) -> None:
    bootstrapped(tmp_path, member_of({2: ""}))

    assert settings_of(None, {"data": str(tmp_path)}).id == 2
    assert settings_of(None, {"data": str(tmp_path), "id": 1}).id == 1, "the server then refuses the directory"


def test_single_server_opens_no_peer_port(tmp_path: Path) -> None:
    bootstrapped(tmp_path, member_of({2: "b:2281"}))

    assert address_in(tmp_path) is None


def test_peer_address_comes_from_the_newest_configuration(tmp_path: Path) -> None:
    end = bootstrapped(tmp_path, member_of({1: "a:2281", 2: "b:2281"}))
    assert address_in(tmp_path) == Address("b", 2281)
    moved = encode_configuration(member_of({1: "a:2281", 2: "c:2281"}).configuration)

    with closing(Store.open(RealFiles(str(tmp_path)), MEMBER)) as store:
        batch = EntryBatch(Index(end.index + 1), 1, end.term, moved, is_configuration=True)
        store.write([Persist(NO_TOKEN, None, None, [batch])])

    assert address_in(tmp_path) == Address("c", 2281)


def test_member_without_a_stored_address_is_asked_for_it(tmp_path: Path) -> None:
    bootstrapped(tmp_path, member_of({1: "a:2281", 2: ""}))

    with pytest.raises(ConfigError, match="give it with --peer"):
        address_in(tmp_path)


@pytest.mark.e2e
@pytest.mark.ci
def test_members_meet_at_their_stored_addresses(tmp_path: Path) -> None:
    one, two, *clients = (f"{LOOPBACK}:{port}" for port in free_ports(4))
    with ExitStack() as servers:
        for member, address in enumerate(clients, 1):
            data = tmp_path / str(member)
            bootstrapped(data, member_of({1: one, 2: two}, member))
            server = servers.enter_context(Shell(address).start("serve", "--data", str(data), "--client", address))
            servers.callback(server.kill)

        with client_of(clients[1]) as client:
            assert client.create("/written") == "/written"
