"""A state machine with the CRDT subtree /m, deltas, and the requests that the SDK sends for CRDT znodes."""

from coord.core.state.log.feature_levels import LATEST_FEATURE_LEVEL
from coord.core.state.subtrees.crdt.delta import Addition, Additions, Delta, DeltaChanges, DeltaId
from coord.core.state.subtrees.crdt.entries import Sum
from coord_protocol.extensions.consistency import CrdtRequest
from coord_protocol.policies import POLICY_PATH, DataType
from tests.core.state import make
from tests.core.state.world import HERE, MachineWorld

NOTHING_SEEN = b"{}"
"""Value of `seen` for a write that replaces no text of a register."""


def world_of(type_: DataType) -> MachineWorld:
    world = MachineWorld()
    world.do(make.announce(HERE.member, "", "", 5, LATEST_FEATURE_LEVEL))
    client = world.session()
    client.create("/m")
    client.create(POLICY_PATH)
    client.create(f"{POLICY_PATH}/m", f"kind=crdt type={type_.value}".encode())
    return world


def counter_delta(id_: DeltaId, changes: dict[int, int], client: bytes = b"client") -> Delta:
    """Return a delta with a client's unacknowledged additions to /m. `changes` has their amounts by their numbers."""
    additions = {
        number: Addition("/m", change, writes=count, version=count)
        for count, (number, change) in enumerate(changes.items(), 1)
    }
    added = sum(change for change in changes.values() if change > 0)
    entry = Sum(len(changes), added, subtracted=added - sum(changes.values()))
    return Delta(id_, {"/m": entry}, {client: Additions(min(changes), additions)})


def changes_of(delta: Delta) -> DeltaChanges:
    """Return a whole delta as another member receives it."""
    return DeltaChanges(delta.id, {path: (one.writes, one) for path, one in delta.entries.items()}, delta.additions)


def sdk_read(path: str) -> CrdtRequest:
    return CrdtRequest(path, data=None, client=None, number=0, first=0, seen=None)


def sdk_write(path: str, data: bytes, *, seen: bytes | None = None) -> CrdtRequest:
    """Return a write without an id. `seen`: the texts of a register that the write replaces; None for all texts."""
    return CrdtRequest(path, data, client=None, number=0, first=0, seen=seen)


def sdk_addition(path: str, data: bytes, client: bytes, *, number: int, first: int = 1) -> CrdtRequest:
    """Return an idempotent addition. `first`: the lowest number for which the client still waits for a reply."""
    return CrdtRequest(path, data, client, number, first, seen=None)
