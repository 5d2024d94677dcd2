"""A machine and its clients, for tests. Each call applies an entry batch with one command, and checks the
invariants."""

from collections.abc import Iterator, Sequence
from typing import Final

from coord.core.raft.types import EntryBatch, Index, MemberId, Term
from coord.core.state.log import command_bodies as bodies
from coord.core.state.log import commands
from coord.core.state.log.feature_levels import LATEST_FEATURE_LEVEL
from coord.core.state.log.origins import Origin
from coord.core.state.machine import Machine, OnOutcome
from coord.core.state.outcomes import Outcome, ignore_outcome
from coord.core.state.sessions.leases import Lease
from coord.core.state.snapshots import Loader, freeze
from coord.core.state.znodes.acl import Acl
from coord.core.state.znodes.watches import Watches
from coord.core.state.znodes.znode import Znode
from coord_protocol.leases import ANY_TOKEN
from coord_protocol.queues import Health, Settlement
from coord_protocol.records import STAT_STRUCT, EventType, Permission, Stat
from coord_protocol.requests import ANY_VERSION, CreateMode
from tests.core.state import make
from tests.core.state.invariants import check_invariants

PERSISTENT: Final = CreateMode.PERSISTENT
EPHEMERAL: Final = CreateMode.EPHEMERAL
SEQUENTIAL: Final = CreateMode.PERSISTENT_SEQUENTIAL
EPHEMERAL_SEQUENTIAL: Final = CreateMode.EPHEMERAL_SEQUENTIAL
CONTAINER: Final = CreateMode.CONTAINER
TTL: Final = CreateMode.PERSISTENT_WITH_TTL
SEQUENTIAL_TTL: Final = CreateMode.PERSISTENT_SEQUENTIAL_WITH_TTL

AclList = Sequence[tuple[int, str, str]]
ANYONE: Final[AclList] = ((Permission.ALL, "world", "anyone"),)

PIECE_ROWS: Final = 3
"""Number of leases or znodes in a piece of a snapshot."""

HERE: Final = Origin(MemberId(1), 1)
Event = tuple[int, EventType, str]
"""Connection, type, path."""


class MachineWorld:
    """A cluster with one member, which receives all commands."""

    def __init__(self) -> None:
        self.events: list[Event] = []
        self.event_zxids: list[int] = []
        self.event_acls: list[Acl] = []
        self.watches = Watches(self._deliver)
        self.machine = Machine(self.watches)
        self.clock_ms = 1_000
        self.time_ms = 1_700_000_000_000
        self._next_seq = 1

    def apply(self, *encoded: bytes) -> list[Outcome]:
        """Apply these commands as one entry batch. Without commands, it only advances the lease clock."""
        outcomes: list[Outcome] = []
        self.machine.apply(self._next_batch(encoded), HERE, lambda zxid, outcome: outcomes.append(outcome))
        check_invariants(self.machine)
        return outcomes

    def steps(self, *encoded: bytes, on_outcome: OnOutcome = ignore_outcome) -> Iterator[None]:
        """Apply these commands as one entry batch, with its pauses. The invariants are not checked."""
        return self.machine.steps(self._next_batch(encoded), HERE, on_outcome)

    def _next_batch(self, encoded: Sequence[bytes]) -> EntryBatch:
        blocks = [commands.block(*HERE, self._next_seq, encoded)] if encoded else []
        self._next_seq += len(encoded)
        return batch_of(self.machine.applied_index + 1, max(1, len(encoded)), self.clock_ms, self.time_ms, blocks)

    def restart_from_snapshot(self) -> list[bytes]:
        """Replace the machine by one that has loaded a snapshot of it. Return the pieces of the snapshot."""
        frozen, loader = freeze(self.machine), Loader()
        pieces = list(iter(lambda: frozen.next_piece(PIECE_ROWS, 1 << 20), None))
        for piece in pieces:
            loader.add(piece)
        self.machine = Machine(self.watches)
        self.machine.adopt(loader.finish())
        check_invariants(self.machine)
        return pieces

    def do(self, command: bytes) -> Outcome:
        return self.apply(command)[0]

    def raise_level(self, level: int = LATEST_FEATURE_LEVEL) -> None:
        self.do(make.raise_feature_level(level, [1, 2, 3]))
        assert self.machine.feature_levels.active == level

    def pass_time(self, milliseconds: int) -> None:
        """Advance the lease clock, with an entry of its own."""
        self.clock_ms += milliseconds
        self.apply()

    def session(self, timeout_ms: int = 10_000, address: str = "10.0.0.1", name: str = "") -> Client:
        session = self.do(make.create_session(timeout_ms, address, name))
        assert isinstance(session, Lease)
        return Client(self, session.id, session.epoch)

    @property
    def zxid(self) -> int:
        return self.machine.applied_index

    def exists(self, path: str) -> bool:
        return path in self.machine.znodes

    def znode(self, path: str) -> Znode:
        return self.machine.znodes[path]

    def stat(self, path: str) -> Stat:
        return stat_of(self.znode(path))

    def children(self, path: str) -> list[str]:
        return names_of(self.znode(path))

    def take_events(self) -> list[Event]:
        events, self.events = self.events, []
        self.event_zxids, self.event_acls = [], []
        return events

    def _deliver(self, connection: int, event_type: int, path: str, zxid: int, acl: Acl) -> None:
        self.events.append((connection, EventType(event_type), path))
        self.event_zxids.append(zxid)
        self.event_acls.append(acl)


class Client:
    """A connection with a session. Its methods return the outcome of the command."""

    def __init__(self, world: MachineWorld, session: int, epoch: int) -> None:
        self.world = world
        self.session = session
        self.epoch = epoch

    def create(
        self, path: str, data: bytes | None = b"", acl: AclList = ANYONE, mode: int = PERSISTENT, ttl_ms: int = 0
    ) -> Outcome:
        return self.world.do(make.create(self.session, self.epoch, path, data, acl, mode, ttl_ms))

    def delete(self, path: str, version: int = ANY_VERSION) -> Outcome:
        return self.world.do(make.delete(self.session, self.epoch, path, version))

    def set_data(self, path: str, data: bytes | None = b"new", version: int = ANY_VERSION) -> Outcome:
        return self.world.do(make.set_data(self.session, self.epoch, path, data, version))

    def put_ttl(self, path: str, data: bytes | None, ttl_ms: int) -> Outcome:
        return self.world.do(make.put_ttl(self.session, self.epoch, path, data, ttl_ms))

    def set_acl(self, path: str, acl: AclList, version: int = ANY_VERSION) -> Outcome:
        return self.world.do(make.set_acl(self.session, self.epoch, path, acl, version))

    def add_auth(self, scheme: str, name: str) -> Outcome:
        return self.world.do(make.add_auth(self.session, self.epoch, scheme, name))

    def multi(self, *operations: bytes) -> Outcome:
        return self.world.do(make.multi(self.session, self.epoch, [(0, operation) for operation in operations]))

    def claim(
        self, directory: str, holder: str = "holder", retry_delay_ms: int = 0, health: Health = Health.HEALTHY
    ) -> Outcome:
        return self.world.do(make.claim(self.session, self.epoch, directory, holder, retry_delay_ms, health))

    def do(self, body: bodies.Body) -> Outcome:
        return self.world.do(make.command(body, self.session, self.epoch))

    def acquire(self, lock: str = "/lock", owner: str = "job", ttl_ms: int = 5_000) -> Outcome:
        return self.world.do(make.acquire_lease(self.session, self.epoch, lock, owner, ttl_ms))

    def lease(self, lock: str = "/lock", owner: str = "job", ttl_ms: int = 5_000) -> Lease:
        """Acquire a free lock, and return the lease."""
        self.acquire(lock, owner, ttl_ms)
        return self.world.machine.leases.by_owner[lock, owner]

    def renew(self, lease: Lease, ttl_ms: int = 5_000, token: int = ANY_TOKEN) -> Outcome:
        return self.do(bodies.RenewLease(lease.lock, lease.name, token, ttl_ms))

    def release(self, lease: Lease, token: int = ANY_TOKEN) -> Outcome:
        return self.do(bodies.ReleaseLease(lease.lock, lease.name, token))

    def take_over(self, lease: Lease, token: int = ANY_TOKEN) -> Outcome:
        return self.do(bodies.TakeOverLease(lease.lock, lease.name, token))

    def create_key(self, lease: Lease, path: str = "/key", data: bytes | None = b"", token: int = ANY_TOKEN) -> Outcome:
        return self.do(bodies.CreateWithLease(path, data, None, False, lease.lock, lease.name, token))

    def end(self, lease: int) -> Outcome:
        return self.world.do(make.command(bodies.EndLease(lease), self.session, self.epoch))

    def keep_alive(self) -> Outcome:
        return self.world.do(make.keep_alive([(self.session, self.epoch)]))

    def close(self) -> Outcome:
        return self.world.do(make.close_session(self.session, self.epoch))

    @property
    def is_alive(self) -> bool:
        return self.world.machine.leases.session(self.session) is not None


def names_of(znode: Znode) -> list[str]:
    """Return the names of the children, sorted."""
    return sorted(path.rpartition("/")[2] for path in znode.children or ())


# Operations of a multi


def creating(path: str, data: bytes | None = b"", acl: AclList = ANYONE, mode: int = PERSISTENT) -> bytes:
    return make.create(0, 0, path, data, acl, mode)


def deleting(path: str, version: int = ANY_VERSION) -> bytes:
    return make.delete(0, 0, path, version)


def setting(path: str, data: bytes | None = b"new", version: int = ANY_VERSION) -> bytes:
    return make.set_data(0, 0, path, data, version)


def checking(path: str, version: int = ANY_VERSION) -> bytes:
    return make.command(bodies.Check(path, version))


def ensuring(path: str, data: bytes = b"", acl: AclList = ANYONE, mode: int = PERSISTENT, ttl_ms: int = 0) -> bytes:
    return make.command(bodies.EnsurePath(path, data, bodies.logged_acl(acl), mode, ttl_ms))


def adding(path: str, amount: str = "1", default: str = "0", *, is_float: bool = False) -> bytes:
    return make.command(bodies.Add(path, amount, default, is_float))


def adding_with_ttl(path: str, ttl_ms: int, amount: str = "1") -> bytes:
    return make.command(bodies.AddWithTtl(path, amount, default="0", is_float=False, ttl_ms=ttl_ms))


def delaying(path: str, delay_ms: int, data: bytes = b"", acl: AclList = ANYONE) -> bytes:
    return make.command(bodies.CreateDelayed(path, data, bodies.logged_acl(acl), delay_ms))


def settling(claim: str, how: Settlement = Settlement.CONSUME, delay_ms: int = 0, error: str = "") -> bytes:
    return make.command(bodies.Settle(claim, how, delay_ms, error))


def batch_of(first: int, count: int, clock_ms: int, time_ms: int, blocks: Sequence[bytes]) -> EntryBatch:
    return EntryBatch(Index(first), count, Term(1), commands.batch_data(clock_ms, time_ms, blocks))


def stat_of(znode: Znode) -> Stat:
    return Stat._make(STAT_STRUCT.unpack(znode.stat_bytes()))
