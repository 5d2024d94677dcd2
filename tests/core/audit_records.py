"""Read the audit records of a `World`."""

from coord.core.replica.events import Audited
from coord.server.logs.audit_records import Fields, record_of_request
from tests.core.world import World


def take_records(world: World) -> list[Fields]:
    events, world.events = world.events, []
    return [record for event in events if isinstance(event, Audited) and (record := record_of_request(event))]


def take_lines(world: World) -> list[str]:
    return [f"{one['operation']} {one.get('path', '-')} {one['result']}" for one in take_records(world)]
