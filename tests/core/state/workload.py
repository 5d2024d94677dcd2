"""A long pseudo-random log from one seed, printed as a digest: `python -m tests.core.state.workload`.

The output must be the same for every PYTHONHASHSEED.
"""

from random import Random

from coord.core.raft.types import MemberId
from coord.core.state.log import command_bodies as bodies
from coord.core.state.log import commands
from coord.core.state.log.origins import Origin
from coord.core.state.machine import Machine
from coord.core.state.outcomes import Outcome
from coord.core.state.sessions.leases import Lease
from coord.core.state.znodes.acl import Acl
from coord.core.state.znodes.watches import Watches
from coord_protocol.records import Permission
from coord_protocol.requests import ANY_VERSION
from tests.core.state import make
from tests.core.state.world import EPHEMERAL, batch_of

ANYONE = [(Permission.ALL, "world", "anyone")]


def play(seed: int, batches: int) -> str:
    """Return the final digest, the number of events, and a checksum of all events."""
    random = Random(seed)
    events: list[tuple[int, int, str, int]] = []

    def deliver(connection: int, event_type: int, path: str, zxid: int, acl: Acl) -> None:
        events.append((connection, event_type, path, zxid))

    watches = Watches(deliver)
    machine = Machine(watches)
    sessions: list[tuple[int, int]] = [(0, 0)]

    def hear(zxid: int, outcome: Outcome) -> None:
        if isinstance(outcome, Lease):
            sessions.append((outcome.id, outcome.epoch))

    clock_ms = seq = 1
    for _ in range(batches):
        clock_ms += random.choice([0, 1, 300])
        for add in (watches.add_data, watches.add_child, watches.add_persistent, watches.add_recursive):
            add(random.randrange(1, 5), _path(random))
        batch = [_command(random, *random.choice(sessions[-4:])) for _ in range(random.randrange(1, 8))]
        run = batch_of(machine.applied_index + 1, len(batch), clock_ms, clock_ms, [commands.block(1, 1, seq, batch)])
        machine.apply(run, Origin(MemberId(1), 1), hear)
        seq += len(batch)
    checksum = sum(hash_of(event) for event in events) % 2**64
    return f"{machine.digest().hex()} {len(events)} {checksum:x}"


def hash_of(event: tuple[int, int, str, int]) -> int:
    """Return a hash of an event that does not depend on PYTHONHASHSEED, unlike `hash`."""
    connection, event_type, path, zxid = event
    return (connection + 31 * event_type) * int.from_bytes(path.encode()) * (zxid + 1)


def _path(random: Random) -> str:
    return random.choice(["/a", "/b", "/c", "/a/x", "/b/x", "/c/x", "/a/x/y", "/"])


def _command(random: Random, session: int, epoch: int) -> bytes:
    path = _path(random)
    match random.randrange(9):
        case 0:
            return make.create_session(random.choice([500, 3_000]), "10.0.0.1")
        case 1:
            return make.delete(session, epoch, path, ANY_VERSION)
        case 2:
            return make.set_data(session, epoch, path, path.encode(), ANY_VERSION)
        case 3:
            return make.keep_alive([(session, epoch)])
        case 4:
            operations = [
                (0, make.create(0, 0, path, b"", ANYONE, EPHEMERAL)),
                (0, make.command(bodies.Check("/a", ANY_VERSION))),
            ]
            return make.multi(session, epoch, operations)
        case 5:
            return make.add_auth(session, epoch, "digest", f"{path}:x")
        case 6:
            return make.set_acl(session, epoch, path, [(Permission.ALL, "auth", ""), *ANYONE], ANY_VERSION)
        case mode:
            return make.create(session, epoch, path, None, ANYONE, mode % 4)


if __name__ == "__main__":
    print(play(seed=7, batches=2_000))  # noqa: T201
