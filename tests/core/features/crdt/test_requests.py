"""Which requests for CRDT znodes a member accepts, and what they change."""

import json

import pytest

from coord.core.features.crdt import deltas
from coord.core.state.subtrees.crdt.delta import Delta, DeltaId
from coord.core.state.subtrees.crdt.entries import Element
from coord.core.state.znodes.acl import CREATE, OPEN, READ
from coord_protocol.errors import Code
from coord_protocol.extensions import EXTENSIONS_VERSION
from coord_protocol.extensions.consistency import CrdtResponse
from coord_protocol.numbering import FIRST_NUMBERED_XID, TRAILER, WriteNumber
from coord_protocol.policies import DataType
from coord_protocol.records import ACL
from coord_protocol.requests import ANY_VERSION, CreateMode, CreateRequest, OpCode, SetDataRequest
from tests.core.crdt_subtrees import ADD_ONE, crdt_world, read, write
from tests.core.features.crdt.building import NOTHING_SEEN, changes_of, sdk_read, sdk_write
from tests.core.users import connected, create
from tests.core.world import Client


def client_of(type_: str) -> Client:
    return connected(crdt_world(type_, size=1), version=EXTENSIONS_VERSION)


def send_numbered(
    client: Client,
    request: CreateRequest | SetDataRequest,
    *,
    number: int = 1,
    connection: int = 1,
    is_sent_again: bool = False,
) -> None:
    opcode = OpCode.CREATE if isinstance(request, CreateRequest) else OpCode.SET_DATA
    trailer = WriteNumber(number, acknowledged=0, connection=connection, is_sent_again=is_sent_again)
    client.request(opcode, request.encode() + TRAILER.pack(*trailer), xid=FIRST_NUMBERED_XID)


@pytest.mark.parametrize(
    "addition", [SetDataRequest("/m", b"+1", ANY_VERSION), CreateRequest("/m/a", b"+1", OPEN, CreateMode.PERSISTENT)]
)
def test_numbered_addition_that_is_sent_again_before_its_merge_counts_once(
    addition: CreateRequest | SetDataRequest,
) -> None:
    client = client_of("counter")

    for is_sent_again in False, True:
        send_numbered(client, addition, is_sent_again=is_sent_again)
    client.world.pass_time(0.05)

    assert [client.take().code for _ in range(2)] == [Code.OK, Code.OK]
    assert read(client, addition.path) == b"1"


@pytest.mark.parametrize(("type_", "data"), [("counter", b"+7"), ("max", b"7")])
def test_numbered_write_whose_first_copy_was_lost_is_applied(type_: str, data: bytes) -> None:
    client = client_of(type_)

    send_numbered(client, SetDataRequest("/m", data, ANY_VERSION), is_sent_again=True)
    client.world.settle()

    assert (client.take().code, read(client)) == (Code.OK, b"7")


@pytest.mark.parametrize("differs", ["session", "connection", "number"])
def test_numbered_addition_is_not_taken_for_another_one(differs: str) -> None:
    client = client_of("counter")
    other = connected(client.world, version=EXTENSIONS_VERSION) if differs == "session" else client
    send_numbered(other, ADD_ONE, number=1 + (differs == "number"), connection=1 + (differs == "connection"))
    client.world.pass_time(0.05)
    other.take()

    send_numbered(client, ADD_ONE, is_sent_again=True)
    client.world.pass_time(0.05)

    assert (client.take().code, read(client)) == (Code.OK, b"2")


def test_create_of_an_unmerged_znode_is_refused_only_when_the_disk_has_that_znode() -> None:
    """The error tells the client that a set has its element."""
    client = client_of("counter")
    other = connected(client.world)
    client.world.stalled.add(client.member)

    for each in other, client:
        each.request(OpCode.CREATE, CreateRequest("/m/a", b"+1", OPEN, CreateMode.PERSISTENT))
        client.world.settle()

    assert not client.frames
    znode = client.world.parts[client.member].deltas.view.find("/m/a")
    assert znode is not None
    assert znode.data == b"1"


def test_permission_to_create_allows_no_write_to_an_unmerged_znode() -> None:
    client = client_of("counter")
    assert client.set_acl("/m", (ACL(READ | CREATE, "world", "anyone"),)).code == Code.OK

    for _ in range(2):
        client.request(OpCode.CRDT, sdk_write("/m/a", b"+1"))
    client.world.settle()

    assert [client.take().code for _ in range(2)] == [Code.OK, Code.NO_AUTH]


def test_sdk_cannot_write_to_a_znode_of_another_type_than_it_expects() -> None:
    client, request = client_of("register"), sdk_write("/m", b"7")
    request.type = DataType.MAXIMUM

    assert (client.ask(OpCode.CRDT, request).code, read(client)) == (Code.EXTENSION_ERROR, b"")


def test_create_does_not_write_to_an_existing_znode() -> None:
    client = client_of("counter")
    create(client, "/m/a", b"+1")

    assert (client.create("/m/a", b"+1").code, read(client, "/m/a")) == (Code.NODE_EXISTS, b"1")


def test_sdk_cannot_write_to_an_invalid_path() -> None:
    assert client_of("counter").ask(OpCode.CRDT, sdk_write("/m/..", b"+1")).code == Code.BAD_ARGUMENTS


def test_client_cannot_replace_texts_that_are_written_later() -> None:
    client = client_of("register")
    assert write(client, b"first") == Code.OK
    (writer,) = json.loads(client.call(OpCode.CRDT, sdk_read("/m"), CrdtResponse).seen or b"")
    client.ask(OpCode.CRDT, sdk_write("/m", b"second", seen=json.dumps({writer: 1 << 60}).encode()))

    reply = client.call(OpCode.CRDT, sdk_write("/m", b"third", seen=NOTHING_SEEN), CrdtResponse)

    assert reply.data == b"second\nthird"


def test_full_quota_allows_writes_that_add_nothing() -> None:
    client = client_of("counter")
    create(client, "/m/a", b"+1")
    create(client, "/zookeeper/quota/m/zookeeper_limits", b"countHardLimit=2,byteHardLimit=1")

    codes = [write(client, b"+1", "/m/a"), write(client, b"+10", "/m/a"), client.create("/m/b").code]

    assert codes == [Code.OK, Code.QUOTA_EXCEEDED, Code.QUOTA_EXCEEDED]


def test_shorter_text_must_fit_into_the_quota_unless_it_is_empty() -> None:
    """Several members can replace the same texts at once, and the merge keeps all their texts."""
    client = client_of("register")
    for path in "/m/a", "/m/b":
        create(client, path, b"long")
    create(client, "/zookeeper/quota/m/zookeeper_limits", b"byteHardLimit=2")

    assert [write(client, text, "/m/a") for text in (b"1", b"")] == [Code.QUOTA_EXCEEDED, Code.OK]


def test_member_accepts_no_write_while_its_view_is_incomplete(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deltas, "MAX_REBUILT", 1)
    client = client_of("set")
    store = client.world.parts[client.member].deltas
    store.add(changes_of(Delta(DeltaId(2, 1, 1), {f"/m/{number}": Element(writes=1) for number in range(9)})))
    store.on_new_state()

    assert client.create("/m/8").code == Code.CONNECTION_LOSS
