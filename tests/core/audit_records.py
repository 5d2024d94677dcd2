"""Read the audit records of a `World`."""

from coord.core.features.audit.records import Fields
from coord.core.replica.reporting.events import Audited
from tests.core.world import World


def take_records(world: World) -> list[Fields]:
    events, world.events = world.events, []
    return [event.fields for event in events if isinstance(event, Audited)]


def take_lines(world: World) -> list[str]:
    return [f"{one['operation']} {one.get('path', '-')} {one['result']}" for one in take_records(world)]
