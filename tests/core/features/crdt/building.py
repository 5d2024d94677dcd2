"""A state machine with the CRDT subtree /m."""

from coord.core.state.log.feature_levels import LATEST_FEATURE_LEVEL
from coord_protocol.policies import POLICY_PATH, DataType
from tests.core.state import make
from tests.core.state.world import HERE, MachineWorld


def world_of(type_: DataType) -> MachineWorld:
    world = MachineWorld()
    world.do(make.announce(HERE.member, "", "", 5, LATEST_FEATURE_LEVEL))
    client = world.session()
    client.create("/m")
    client.create(POLICY_PATH)
    client.create(f"{POLICY_PATH}/m", f"kind=crdt type={type_.value}".encode())
    return world
