"""Each write has exactly one audit record, with its client and its true result. `test_commands.py` reads the file."""

from coord_protocol.errors import Code
from coord_protocol.extensions.znodes import PutProtectedRequest
from coord_protocol.records import ACL, Permission
from coord_protocol.requests import OpCode
from tests.conformance.exemptions import Exemption
from tests.conformance.kinds import Kind
from tests.conformance.stage import Stage
from tests.core.audit_records import take_lines, take_records


def test_each_write_has_one_record_and_a_read_has_none(kind: Kind) -> None:
    stage = Stage(kind, [ACL(Permission.ALL & ~Permission.WRITE, "world", "anyone")], audit=True)
    client = stage.session()
    take_records(stage.world)

    client.create(stage.znode)
    client.create(stage.znode)
    client.write(stage.root, 1)
    client.write(f"{stage.root}/missing", 1)
    client.delete(stage.znode)
    stage.content()

    assert take_lines(stage.world) == [
        f"create {stage.znode} ok",
        f"create {stage.znode} node_exists",
        f"set_data {stage.root} no_auth",
        f"set_data {stage.root}/missing no_node",
        f"delete {stage.znode} {'unimplemented' if Exemption.DELETE.covers(kind) else 'ok'}",
    ]


def test_record_names_the_client_and_the_zxid(kind: Kind) -> None:
    stage = Stage(kind, audit=True)
    client = stage.session(password=b"alice:secret")
    client.create(stage.znode)
    take_records(stage.world)

    client.write(stage.znode, 2)

    (record,) = take_records(stage.world)
    assert (record["users"], record["result"], record["bytes"]) == (["digest:alice"], "ok", len(kind.data(2)))
    zxid = stage.world.leader.machine.znodes[stage.znode].mzxid
    assert record.get("zxid") == (None if Exemption.AUDIT_ZXID.covers(kind) else zxid)


def test_put_with_an_acl_is_recorded_without_the_password(kind: Kind) -> None:
    stage = Stage(kind, audit=True)
    client = stage.session()
    acl = [ACL(Permission.READ, "digest", "alice:aYXlLOpEooaV1cRAvUL1fp9Qt7E=")]
    take_records(stage.world)

    code = client.ask(OpCode.PUT_PROTECTED, PutProtectedRequest(stage.znode, kind.data(1), acl, 0)).code

    (record,) = take_records(stage.world)
    assert (record["operation"], record["path"], record["acl"]) == ("put_protected", stage.znode, ["digest:alice:r"])
    assert record["result"] == Code(code).name.lower()
