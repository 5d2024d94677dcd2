"""Random commands for all parts of the state, chosen by the state of a machine, so that most of them succeed.

`random_commands` has only the commands that the model knows.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import Final

from coord.core.state.log import command_bodies as bodies
from coord.core.state.log.feature_levels import LATEST_FEATURE_LEVEL
from coord.core.state.machine import Machine
from coord.core.state.sessions.leases import Lease
from coord.core.state.subtrees.chain import LeaseRequest
from coord.core.state.subtrees.crdt.delta import Addition, Additions, Delta, DeltaId
from coord.core.state.subtrees.crdt.entries import Sum, Text
from coord.core.state.znodes.acl import NO_IDENTITY, SUPER, Identity
from coord.core.state.znodes.applications import record_of
from coord_protocol.leases import ANY_TOKEN
from coord_protocol.paths import parent_of
from coord_protocol.queues import CLAIM_PREFIX, Health, Settlement, item_prefix
from coord_protocol.records import INHERITED_ACL, Permission
from coord_protocol.requests import CreateMode
from tests.core.state import make
from tests.core.state.world import ANYONE, SEQUENTIAL, AclList, adding, creating, delaying, deleting, ensuring, settling

OPERATOR: Final = 1
"""Id and epoch of the session that `SETUP` creates."""

QUEUES: Final = "/q/items", "/r/items"
_RECORD: Final = record_of("shop")
_PRIVATE: Final[AclList] = ((Permission.ALL, "ip", "10.0.0.1"),)
_POLICIES: Final = b"reads=any", b"reads=linearizable", b"kind=chain"


def _as_operator(*operations: bytes) -> bytes:
    return make.multi(OPERATOR, OPERATOR, [(0, operation) for operation in operations])


SETUP: Final = (
    make.create_session(3_600_000, "10.0.0.1"),
    make.add_auth(OPERATOR, OPERATOR, *SUPER),
    _as_operator(*map(ensuring, ("/shop", "/a", "/b", "/sums", "/texts", *QUEUES))),
    _as_operator(
        creating(_RECORD, b"CN=coord-app:shop.0"),
        creating("/zookeeper/policy/sums", b"kind=crdt type=counter"),
        creating("/zookeeper/policy/texts", b"kind=crdt type=register"),
        creating("/zookeeper/quota/a/zookeeper_limits", b"countHardLimit=8"),
        creating("/zookeeper/quota/a/zookeeper_stats"),
        creating("/zookeeper/quota/q/zookeeper_limits", b"count=5"),
        creating("/zookeeper/quota/q/zookeeper_stats"),
    ),
)
"""The commands of the first entry batch."""


class MixedCommands:
    """Generates the commands for a machine that has applied `SETUP`."""

    def __init__(self, random: Random, machine: Machine) -> None:
        self._random = random
        self._machine = machine

    def command(self) -> bytes:
        weights: dict[Callable[[], bytes], int] = {
            self._session_command: 12,
            self._znode_command: 25,
            self._lock_command: 25,
            self._queue_command: 25,
            self._cluster_command: 12,
            self._rekey: 1,
            lambda: make.raise_feature_level(LATEST_FEATURE_LEVEL, [1, 2, 3]): 1,
        }
        return self._random.choices(list(weights), list(weights.values()))[0]()

    def _session_command(self) -> bytes:
        session = self._session()
        timeout_ms = self._pick([1_000, 9_000])
        identity = self._pick([NO_IDENTITY, self._certificate()])
        created = make.create_session(timeout_ms, self._pick(["10.0.0.1", "10.0.0.2"]), "worker", identity)
        if session.id == OPERATOR:
            return created
        attached = make.attach_session(session.id, timeout_ms, "10.0.0.1", identity)
        recalled = make.command(bodies.Recall(0), session.id, session.epoch)
        return self._pick(
            [created, created, created, attached, recalled, make.close_session(session.id, session.epoch)]
        )

    def _znode_command(self) -> bytes:
        session = self._session()
        sender = session.id, session.epoch
        roots = ["/shop"] if session.application else ["/a", "/b"]
        old = self._pick([*roots, *(path for path in self._machine.znodes if parent_of(path) in roots)])
        new = f"{self._pick([*roots, old])}/{self._pick('wxyz')}"
        acl = self._pick([ANYONE, ANYONE, _PRIVATE, INHERITED_ACL])
        created = make.create(*sender, new, b"1", acl, self._pick(list(CreateMode)), ttl_ms=500)
        operations = self._random.choices([creating(new), deleting(old), deleting(new), adding(old)], k=2)
        command = self._pick(
            [
                created,
                created,
                make.put_ttl(*sender, new, b"2", ttl_ms=500),
                make.put_protected(*sender, self._pick([old, new]), b"4", acl),
                make.set_data(*sender, old, b"33", -1),
                make.set_acl(*sender, old, acl, -1),
                make.delete(*sender, new, -1),
                make.multi(*sender, [(0, operation) for operation in operations]),
            ]
        )
        number = self._machine.applied_index
        return self._pick([command, make.numbered(command, number, acknowledged=number - 50)])

    def _lock_command(self) -> bytes:
        session = self._session()
        sender = session.id, session.epoch
        root = "/shop" if session.application else "/locks"
        lock = f"{root}/{self._random.randrange(12)}"
        acquired = make.acquire_lease(*sender, lock, "job", self._pick([1_000, 9_000]))
        leases = [lease for lease in self._machine.leases.by_owner.values() if lease.lock.startswith(root)]
        if not leases:
            return acquired
        held = self._pick(leases).lock
        return self._pick(
            [
                acquired,
                acquired,
                acquired,
                make.contend(*sender, f"{held}/{session.id}__lock__", gives_up=self._pick([False, False, True])),
                make.create_key(*sender, f"{root}/key-{self._machine.applied_index}", held, "job"),
                make.command(bodies.RenewLease(held, "job", ANY_TOKEN, 2_000), *sender),
                make.command(self._pick([bodies.ReleaseLease, bodies.TakeOverLease])(held, "job", ANY_TOKEN), *sender),
            ]
        )

    def _queue_command(self) -> bytes:
        session = self._session()
        queue = self._pick(QUEUES)
        prefix = f"{queue}/{item_prefix(self._pick([1, 2]))}"
        commands = [
            _as_operator(creating(prefix, mode=SEQUENTIAL), delaying(prefix, 700)),
            make.claim(session.id, session.epoch, queue, "worker", 100, self._pick(list(Health))),
            make.claim(OPERATOR, OPERATOR, queue),
        ]
        if claims := [path for path in self._machine.znodes if CLAIM_PREFIX in path]:
            claim = self._pick(claims)
            holder = self._machine.leases.table[self._machine.znodes[claim].owner]
            settled = settling(claim, self._pick(list(Settlement)), self._pick([0, 300]), self._pick(["", "failed"]))
            commands += [make.multi(holder.id, holder.epoch, [(0, settled)])] * 2
            commands.append(_as_operator(creating(f"{parent_of(claim)}/note-", mode=SEQUENTIAL)))
        return self._pick(commands)

    def _cluster_command(self) -> bytes:
        machine = self._machine
        member = self._pick([3, 2, 1])
        delta = DeltaId(member, 1, self._random.randrange(1, 30))
        counter = f"/sums/{self._pick('xyz')}"
        text = Text(1, delta.writer, {delta.serial(1): self._pick("xyz")}, {})
        additions = Additions(0, {self._random.randrange(9): Addition(counter, 1, 1, 1)})
        policy = f"/zookeeper/policy/b/{self._pick('wxyz')}"
        return self._pick(
            [
                make.merge(Delta(delta, {counter: Sum(1, 1, 0), "/texts/x": text}, {b"client": additions})),
                make.prune(list(machine.indexes.expirable)),
                make.announce(member, f"host:{member}"),
                make.command(LeaseRequest(member, machine.applied_index, machine.clock_ms, 1_000)),
                _as_operator(
                    deleting(policy) if policy in machine.znodes else creating(policy, self._pick(_POLICIES)),
                ),
            ]
        )

    def _rekey(self) -> bytes:
        return make.set_data(OPERATOR, OPERATOR, _RECORD, b"CN=coord-app:shop.%x" % self._machine.applied_index, -1)

    def _certificate(self) -> Identity:
        return "x509", (self._machine.znodes[_RECORD].data or b"").decode()

    def _session(self) -> Lease:
        return self._pick(list(self._machine.leases.after(0, "session")))

    def _pick[T](self, choices: Sequence[T]) -> T:
        return self._random.choice(choices)
