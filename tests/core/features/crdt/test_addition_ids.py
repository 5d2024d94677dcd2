"""No client can use the id of another client's additions, which would then be dropped as repetitions."""

from itertools import count

from coord.core.features.crdt.backend import _CLIENT_ID
from coord_protocol.errors import Code
from coord_protocol.extensions import EXTENSIONS_VERSION
from coord_protocol.extensions.consistency import CrdtRequest, CrdtResponse
from coord_protocol.numbering import FIRST_NUMBERED_XID, TRAILER, WriteNumber
from coord_protocol.requests import OpCode
from tests.core.crdt_subtrees import ADD_ONE, crdt_world, heal_partition, read_merged_values
from tests.core.users import connected
from tests.core.world import Client

NUMBER = WriteNumber(number=1, acknowledged=0, connection=1, is_sent_again=False)


def add_with_numbered_write(client: Client) -> None:
    answer = client.ask(OpCode.SET_DATA, ADD_ONE.encode() + TRAILER.pack(*NUMBER), xid=FIRST_NUMBERED_XID)
    assert answer.code == Code.OK


def test_client_cannot_choose_the_id_of_a_numbered_write() -> None:
    world = crdt_world("counter", size=1)
    victim = connected(world, 1, version=EXTENSIONS_VERSION)
    forged_id = _CLIENT_ID.pack(victim.connection.caller.session, NUMBER.connection)
    forgery = CrdtRequest("/m/other", b"+1", client=forged_id, number=NUMBER.number, first=0, seen=None)
    connected(world, 1).call(OpCode.CRDT, forgery, CrdtResponse)
    world.pass_time(1.5)

    add_with_numbered_write(victim)
    world.pass_time(1.5)

    assert read_merged_values(world) == {b"1"}


def test_read_only_clients_with_the_same_session_id_keep_their_additions() -> None:
    world = crdt_world("counter")
    world.partitioned.update(world.replicas)
    world.pass_time(4.0, step=0.1)
    sessions = set()
    for member in (2, 3):
        world.connections = count(100)  # each real server numbers its connections by itself
        client = world.client(member)
        sessions.add(client.connect(version=EXTENSIONS_VERSION, read_only=True).session_id)
        add_with_numbered_write(client)
    assert len(sessions) == 1

    heal_partition(world)

    assert read_merged_values(world) == {b"2"}
