"""putTTL follows the rules of other writes."""

from coord.core.state.znodes.acl import OPEN
from coord_protocol.errors import Code
from coord_protocol.extensions.znodes import PutTTLRequest
from coord_protocol.requests import OpCode
from tests.conformance.conditions import set_quota, set_room
from tests.conformance.exemptions import Exemption
from tests.conformance.kinds import Kind
from tests.conformance.stage import Session, Stage
from tests.core.audit_records import take_lines


def put(client: Session, path: str, data: bytes) -> int:
    return client.ask(OpCode.PUT_TTL, PutTTLRequest(path, data, OPEN, 60_000)).code


def test_put_is_audited_and_obeys_quotas_and_full_disks(kind: Kind) -> None:
    stage = Stage(kind, audit=True)
    client = stage.session()
    set_quota(stage, stage.root, "countHardLimit=2;byteHardLimit=5")
    take_lines(stage.world)

    codes = {put(client, stage.znode, b"1"), put(client, stage.znode, b"2")}

    if Exemption.MODES.covers(kind):
        assert (codes, stage.content()) == ({Code.BAD_ARGUMENTS}, {})
        return
    assert take_lines(stage.world) == [f"put_ttl {stage.znode} ok"] * 2
    assert put(client, stage.znode, b"too long") == Code.QUOTA_EXCEEDED
    assert put(client, f"{stage.root}/other", b"") == Code.QUOTA_EXCEEDED
    set_room(stage, *stage.world.replicas, has_room=False)
    assert put(client, stage.znode, b"3") == Code.QUOTA_EXCEEDED
    assert stage.content() == {stage.znode: b"2"}
