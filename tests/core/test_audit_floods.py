"""Hostile clients: records and turns stay short, no record is dropped, and only the flooding client waits."""

import json
from itertools import count, pairwise

import pytest

from coord.core.features.audit import audit
from coord.core.frontend.connection import SLOT_BYTES
from coord.core.replica.reporting.events import Audited
from coord.core.state.znodes.acl import MAX_ID_LENGTH, OPEN
from coord_protocol.extensions import ChangeMembersRequest, JoiningMember, LeaseGrantRequest, NameSessionRequest
from coord_protocol.frames import PING_XID, REQUEST_HEADER, frame
from coord_protocol.jute import Record
from coord_protocol.multi import encode_multi_request
from coord_protocol.records import ACL, MAX_ACL_ENTRIES
from coord_protocol.requests import (
    AuthPacket,
    CreateMode,
    CreateRequest,
    DeleteRequest,
    OpCode,
    ReconfigRequest,
    SetACLRequest,
    SetDataRequest,
    SyncRequest,
)
from tests.core.audit_records import take_lines, take_records
from tests.core.crdt_subtrees import joined
from tests.core.world import TIMEOUT_MS, Client, World

JUNK = "\1" * 900_000
WIDE = "\U0001f600"
LONG_ACL = tuple(ACL(31, "sasl", f"{number:03}" + "\1" * (MAX_ID_LENGTH - 3)) for number in range(MAX_ACL_ENTRIES))
SEQUENTIAL = OpCode.CREATE, CreateRequest("/s", b"", OPEN, CreateMode.PERSISTENT_SEQUENTIAL)
LONG_MULTI = encode_multi_request([SEQUENTIAL] * 1000)
REFUSED = frame(REQUEST_HEADER.pack(1, OpCode.DELETE) + DeleteRequest("/flood", -1).encode())


def slow_world() -> World:
    """Return a server whose time budget is spent after 50 steps."""
    ticks = count()
    return World(audit=True, stopwatch=lambda: next(ticks) * 0.0001)


def take_turns_until_answered(client: Client) -> None:
    for _ in range(1000):
        client.world.take_turns(1)
        if client.frames:
            return
    raise AssertionError("no reply")


def hostile_requests() -> list[tuple[OpCode, Record | bytes]]:
    wide_delete = OpCode.DELETE, DeleteRequest(WIDE * 4000, -1)
    long_create = OpCode.CREATE, CreateRequest(WIDE * 5000, b"", LONG_ACL, 0)
    return [
        (OpCode.SET_DATA, SetDataRequest(JUNK, b"", -1)),
        (OpCode.SET_ACL, SetACLRequest("/", LONG_ACL, 5)),
        (OpCode.LEASE_GRANT, LeaseGrantRequest(1000, JUNK, b"", 0)),
        (OpCode.RECONFIG, ReconfigRequest(JUNK, "", "", -1)),
        (OpCode.CHANGE_MEMBERS, ChangeMembersRequest([JoiningMember(4, JUNK, False)], [], -1, False)),
        (OpCode.MULTI, encode_multi_request([(OpCode.DELETE, DeleteRequest("", -1))] * 10_000)),
        (OpCode.MULTI, encode_multi_request([wide_delete, wide_delete, long_create, long_create])),
    ]


@pytest.mark.ci
def test_hostile_request_has_one_record_of_limited_length() -> None:
    world = World(audit=True)
    client = joined(world, 1)
    client.ask(OpCode.NAME_SESSION, NameSessionRequest("\1" * 1000))
    for number in range(14):
        client.ask(OpCode.AUTH, AuthPacket(0, "digest", b"\1" * 900 + b":%d" % number))

    for opcode, request in hostile_requests():
        client.ask(opcode, request)

        (record,) = take_records(world)
        assert len(json.dumps(record)) < 255 * 1024, opcode


def test_long_multi_is_recorded_completely_over_many_turns_after_its_client_has_left() -> None:
    world = slow_world()
    client = joined(world, 1)
    client.request(OpCode.MULTI, LONG_MULTI)
    take_turns_until_answered(client)
    client.leave()

    counts = []
    for _ in range(100):
        world.take_turns(1)
        counts.append(sum(isinstance(event, Audited) for event in world.events))

    records = take_records(world)
    assert max(after - before for before, after in pairwise([0, *counts])) <= 2
    paths = {one["first"] + at: op["path"] for one in records for at, op in enumerate(one["operations"])}
    assert [*paths.items()] == [*enumerate(path for path in world.leader.machine.znodes if path.startswith("/s"))]
    assert len(paths) == 1000
    assert len({(one["zxid"], one["result"]) for one in records}) == 1


@pytest.mark.parametrize("position", [0, 500, 1000])
def test_refused_long_multi_has_the_record_with_its_refused_operation(position: int) -> None:
    world = World(audit=True)
    operations: list[tuple[OpCode, Record]] = [SEQUENTIAL] * 1000
    operations.insert(position, (OpCode.DELETE, DeleteRequest("/missing", -1)))

    joined(world, 1).ask(OpCode.MULTI, encode_multi_request(operations))

    (record,) = take_records(world)
    assert (record["result"], record["failed"]) == ("no_node", position)
    assert record["operations"][position - record["first"]]["path"] == "/missing"


def test_only_long_multis_wait_for_the_records_of_a_long_multi() -> None:
    world = slow_world()
    first, second, other = (joined(world, 1) for _ in range(3))
    first.request(OpCode.MULTI, LONG_MULTI)
    take_turns_until_answered(first)

    second.request(OpCode.MULTI, encode_multi_request([SEQUENTIAL] * 300))
    other.request(OpCode.DELETE, DeleteRequest("/lock", -1))
    world.take_turns(8)
    assert (len(second.frames), len(other.frames)) == (0, 1)

    world.settle()
    assert len(second.frames) == 1
    assert sum(len(one.get("operations", ())) for one in take_records(world)) == 1300


def test_records_of_long_requests_that_are_decided_together_take_several_turns() -> None:
    """A request with an invalid ACL has a short command, so the log applies many of them in one step."""
    ticks, seconds_per_step = count(), 0.0
    world = World(audit=True, stopwatch=lambda: next(ticks) * seconds_per_step)
    client = joined(world, 1)
    request = SetACLRequest("/", (*LONG_ACL[:2], ACL(31, "invalid", "")), -1)
    client.send(frame(REQUEST_HEADER.pack(1, OpCode.SET_ACL) + request.encode()) * 100)
    world.take_turns(1)

    seconds_per_step = 0.001
    take_turns_until_answered(client)
    early = len(take_records(world))
    world.settle()

    assert early < 20
    assert early + len(take_records(world)) == 100


@pytest.mark.ci
def test_slow_disk_slows_down_only_the_flooding_connections() -> None:
    world = World(audit=True)
    holder, *floods = (joined(world, 1) for _ in range(5))
    world.unwritten_audit_bytes = audit.BEHIND_BYTES + 1

    for flood in floods:
        flood.send(REFUSED * 1500)
    world.settle()
    assert all(0 < len(flood.frames) < 1500 for flood in floods)
    for _ in range(20):
        holder.ask(OpCode.CREATE, CreateRequest("/lock", b"", OPEN, CreateMode.EPHEMERAL))
        holder.ask(OpCode.DELETE, DeleteRequest("/lock", -1))

    world.unwritten_audit_bytes = 0
    world.pass_time(audit.DISK_POLL)
    assert [len(flood.frames) for flood in floods] == [1500] * 4
    assert len(take_records(world)) == 4 * 1500 + 40


def test_new_connections_cannot_add_requests_without_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit, "MAX_HELD_BYTES", 50_000)
    world = World(audit=True)
    world.unwritten_audit_bytes = audit.FULL_BYTES + 1
    answered = 0

    for _ in range(100):
        client = joined(world, 1)
        client.send(REFUSED)
        world.settle()
        answered += len(client.frames)
        client.leave()

    assert 0 < answered < 50
    assert take_records(world) == []
    world.settle()
    world.unwritten_audit_bytes = 0
    world.pass_time(audit.DISK_POLL)
    assert len(take_records(world)) == answered


def test_waiting_clients_keep_their_sessions_only_with_signs_of_life() -> None:
    world = World(audit=True)
    silent, pinging, pipelining = (joined(world, 1) for _ in range(3))
    world.unwritten_audit_bytes = audit.BEHIND_BYTES + 1
    silent.request(OpCode.MULTI, LONG_MULTI)
    pinging.request(OpCode.MULTI, LONG_MULTI)
    pipelining.send(REFUSED * 1500)
    world.settle()
    pipelining.frames.clear()

    for _ in range(6):
        pinging.request(OpCode.PING, xid=PING_XID)
        world.pass_time(TIMEOUT_MS / 3000, step=0.1)

    assert (silent.is_closed, pinging.is_closed, pipelining.is_closed) == (True, False, False)
    assert not silent.frames
    assert [pinging.take()[0]] == [PING_XID]
    assert 5 < len(pipelining.frames) < 15


def test_requests_that_a_closed_connection_has_discarded_delay_no_client(monkeypatch: pytest.MonkeyPatch) -> None:
    """One request waits behind a sync, and one is partly decoded. Neither can get a reply."""
    monkeypatch.setattr(audit, "MAX_HELD_BYTES", 10_000)
    world = slow_world()
    decoded, held, other = (joined(world, 1) for _ in range(3))
    decoded.request(OpCode.MULTI, encode_multi_request([SEQUENTIAL] * 20_000))
    world.take_turns(1)
    decoded.leave()
    world.settle()
    held.request(OpCode.SYNC, SyncRequest("/"))
    held.request(OpCode.SET_DATA, SetDataRequest("/", bytes(20_000), -1))
    held.leave()
    world.settle()

    other.ask(OpCode.DELETE, DeleteRequest("/lock", -1))

    assert take_lines(world) == ["delete /lock no_node"]


@pytest.mark.ci
def test_writes_that_were_never_admitted_have_no_record() -> None:
    world = World(audit=True, max_outstanding_bytes=20 * SLOT_BYTES)
    gone = joined(world, 1)
    for _ in range(100):
        gone.request(OpCode.SET_DATA, SetDataRequest("/", b"", -1))
    gone.leave()

    world.pass_time(audit.UNDECIDED_TIMEOUT + 1)

    assert 0 < len(take_records(world)) == world.leader.machine.znodes["/"].version < 100
