"""Conditions under which several rules run: a missing permission, a quota, and full disks."""

from typing import Final

from coord.core.replica.inputs import DiskSpaceChanged
from coord.core.state.znodes.acl import digest_of
from coord.core.state.znodes.quotas import LIMITS, QUOTA_PATH, STATS
from coord_protocol.errors import Code
from coord_protocol.records import ACL, Permission
from tests.conformance.exemptions import Exemption
from tests.conformance.kinds import Kind
from tests.conformance.stage import Session, Stage

PASSWORD: Final = b"alice:secret"
OWNER: Final = ACL(Permission.ALL, "digest", digest_of(PASSWORD))


def without(permission: int, kind: Kind) -> tuple[Stage, Session, Session]:
    """Return a stage whose root and znode deny a permission to all clients but their owner; the owner; a stranger."""
    acl = OWNER, ACL(Permission.ALL & ~permission & ~Permission.ADMIN, "world", "anyone")
    stage = Stage(kind, acl)
    owner = stage.session(password=PASSWORD)
    code = owner.create(stage.znode) if Exemption.OWN_ACL.covers(kind) else owner.create(stage.znode, acl)
    assert code == Code.OK
    stage.pass_time()
    return stage, owner, stage.session(stage.other_follower)


def set_quota(stage: Stage, path: str, limits: str) -> None:
    stage.operator.put(f"{QUOTA_PATH}{path}{LIMITS}", limits.encode())
    stage.operator.put(f"{QUOTA_PATH}{path}{STATS}", b"")
    stage.pass_time()


def set_room(stage: Stage, *members: int, has_room: bool) -> None:
    for member in stage.world.replicas:
        if member in members:
            stage.world.give(member, DiskSpaceChanged(has_room))
    stage.pass_time()
