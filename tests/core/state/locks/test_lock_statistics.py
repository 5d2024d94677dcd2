"""The statistics of the locks, compared with a model that reads the whole tree after each entry batch."""

from collections import Counter, defaultdict
from random import Random

import pytest

from coord.core.state.locks.lock_statistics import LockCounters, TrackedContender
from coord.core.state.outcomes import STEP, GaveUp
from coord_protocol.locks import Mark, count_holders, parse_contender
from coord_protocol.paths import parent_of
from coord_protocol.requests import ANY_VERSION
from tests.core.state import make
from tests.core.state.world import (
    ANYONE,
    EPHEMERAL_SEQUENTIAL,
    HERE,
    Client,
    MachineWorld,
    checking,
    creating,
    deleting,
    ensuring,
)

SUBTREES = {"/plain": "/", "/shop/a": "/shop", "/shop/b": "/shop", "/shop/inner": "/shop/inner"}
"""The subtree for which each lock counts."""

NAMES = (
    *("a__lock__", "b__lock__", "_c_c-lock-", f"{Mark.JOB}__lock__"),
    *("a__rlock__", "b__rlock__", "c__READ__", "a-permits=2__lock__", "b-permits=2__lock__"),
    *(f"{Mark.ELECTION}__lock__", f"{Mark.PARTITION}__lock__"),
)


def is_counted(path: str) -> bool:
    return Mark.ELECTION not in path and Mark.PARTITION not in path


def read_queues(world: MachineWorld) -> dict[str, list[tuple[str, int]]]:
    """Return the path and the permits of each lock's contenders, in order."""
    parsed = [(contender, path) for path in world.machine.znodes if (contender := parse_contender(path))]
    queues = defaultdict(list)
    for (_, permits), path in sorted(parsed):
        queues[parent_of(path)].append((path, permits))
    return queues


class Model:
    """The expected statistics of a machine that has just started, possibly from a snapshot."""

    def __init__(self, world: MachineWorld) -> None:
        self.world = world
        self.snapshot_zxid = world.zxid
        self.tracked: dict[str, TrackedContender] = {}
        self.acquisitions: Counter[str] = Counter()
        self.timeouts: Counter[str] = Counter()
        self.refusals: Counter[str] = Counter()

    def observe(self) -> None:
        """Compare the tree with the tree after the previous entry batch."""
        before = self.tracked
        self.tracked = {}
        for lock, queue in read_queues(self.world).items():
            holders = count_holders([permits for _, permits in queue])
            for position, (path, _) in enumerate(queue):
                if is_counted(path):
                    self._track(lock, path, before.pop(path, None), is_holder=position < holders)

        for gone in before.values():
            if not gone.is_holder:
                self.timeouts[SUBTREES[gone.lock]] += 1

    def _track(self, lock: str, path: str, old: TrackedContender | None, *, is_holder: bool) -> None:
        znode = self.world.znode(path)
        if old is None:
            since_ms = znode.ctime_ms
            has_acquired = is_holder and znode.czxid > self.snapshot_zxid
        else:
            has_acquired = is_holder and not old.is_holder
            since_ms = self.world.time_ms if has_acquired else old.since_ms

        self.tracked[path] = TrackedContender(lock, znode.czxid, is_holder, since_ms)
        if has_acquired:
            self.acquisitions[SUBTREES[lock]] += 1

    def check(self) -> None:
        statistics = self.world.machine.indexes.lock_statistics
        assert statistics.tracked == self.tracked
        assert statistics.total == LockCounters(self.acquisitions.total(), self.timeouts.total(), self.refusals.total())
        assert statistics.last_denial_ms.keys() <= self.tracked.keys()
        for subtree in SUBTREES.values():
            expected = LockCounters(self.acquisitions[subtree], self.timeouts[subtree], self.refusals[subtree])
            assert statistics.by_subtree.get(subtree, LockCounters()) == expected


def choose_command(rng: Random, client: Client, prefix: str) -> bytes:
    """Return a random command of a client. A new contender gets the path `prefix`."""
    contenders = [path for path in client.world.machine.znodes if parse_contender(path)]
    victim = rng.choice(contenders or ["/missing"])
    changes = [(0, deleting(victim)), (0, creating(prefix, mode=EPHEMERAL_SEQUENTIAL))]
    commands = [
        make.contend(client.session, client.epoch, prefix),
        make.contend(client.session, client.epoch, prefix, gives_up=True),
        make.create(client.session, client.epoch, prefix, b"", ANYONE, EPHEMERAL_SEQUENTIAL, 0),
        make.delete(client.session, client.epoch, victim, ANY_VERSION),
        make.multi(client.session, client.epoch, changes),
        make.multi(client.session, client.epoch, [*changes, (0, checking("/missing"))]),
        make.close_session(client.session, client.epoch),
    ]
    return rng.choices(commands, weights=[4, 5, 2, 6, 2, 2, 0.3])[0]


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.ci) for seed in range(1, 4))])
def test_statistics_match_the_model_under_random_commands(seed: int) -> None:
    rng = Random(seed)
    world = MachineWorld()
    clients = [world.session() for _ in range(4)]
    clients[0].multi(*map(ensuring, SUBTREES))
    for subtree in "/shop", "/shop/inner":
        clients[0].create(f"/zookeeper/quota{subtree}/zookeeper_limits", b"count=1000")
    model = Model(world)

    for _ in range(300):
        if rng.random() < 0.02:
            world.restart_from_snapshot()
            model = Model(world)
        world.time_ms += 100
        world.clock_ms += rng.choice([0, 100, 3000])

        callers = rng.sample(clients, rng.randint(1, 3))
        prefixes = [f"{rng.choice(list(SUBTREES))}/{rng.choice(NAMES)}" for _ in callers]
        apply_and_observe(model, callers, prefixes, rng)
        model.check()

        for number, client in enumerate(clients):
            if not client.is_alive:
                clients[number] = world.session()


def apply_and_observe(model: Model, callers: list[Client], prefixes: list[str], rng: Random) -> None:
    """Apply one entry batch, with a random command of each caller."""
    world = model.world
    commands = [choose_command(rng, caller, prefix) for caller, prefix in zip(callers, prefixes, strict=True)]

    def count_failed_try_lock(zxid: int, outcome: object) -> None:
        prefix = prefixes[zxid - first_zxid]
        has_changed_queue = world.znode(parent_of(prefix)).pzxid == zxid
        if isinstance(outcome, GaveUp) and not has_changed_queue and is_counted(prefix):
            model.refusals[SUBTREES[parent_of(prefix)]] += 1

    first_zxid = world.zxid + 1
    world.machine.apply(world._next_batch(commands), HERE, count_failed_try_lock)
    model.observe()
    assert not world.machine.indexes.contenders.changed


def test_waiter_that_gives_up_is_one_timeout() -> None:
    world = MachineWorld()
    client = world.session()
    for name in "holder", "waiter":
        world.do(make.contend(client.session, client.epoch, f"/lock/{name}__lock__"))

    world.do(make.contend(client.session, client.epoch, "/lock/waiter__lock__", gives_up=True))

    assert world.machine.indexes.lock_statistics.total == LockCounters(acquisitions=1, timeouts=1)


def test_waiter_whose_owner_gets_the_lease_in_another_call_is_no_timeout() -> None:
    world = MachineWorld()
    holder = world.session()
    callers = [world.session(), world.session()]
    lease = holder.lease(owner="earlier")
    for caller in callers:
        caller.acquire()

    holder.release(lease)
    for caller in callers:
        caller.acquire()

    statistics = world.machine.indexes.lock_statistics
    assert statistics.total == LockCounters(acquisitions=2)
    assert len(statistics.tracked) == 1


def test_new_znode_with_the_same_path_is_a_new_hold() -> None:
    world = MachineWorld()
    client = world.session()
    path = "/a__lock__0000000000"
    client.create(path)
    world.time_ms += 1000

    client.multi(deleting(path), creating(path))

    statistics = world.machine.indexes.lock_statistics
    assert statistics.total.acquisitions == 2
    assert statistics.tracked[path].since_ms == world.time_ms


def test_counters_of_deleted_quotas_are_dropped() -> None:
    world = MachineWorld()
    client = world.session()
    world.do(make.contend(client.session, client.epoch, "/lock/a__lock__"))

    for number in range(20):
        limits = f"/zookeeper/quota/app{number}/zookeeper_limits"
        client.create(limits, b"count=10")
        world.do(make.contend(client.session, client.epoch, f"/app{number}/lock/a__lock__"))
        client.delete(limits)

    statistics = world.machine.indexes.lock_statistics
    assert len(statistics.by_subtree) <= 3
    assert statistics.by_subtree["/"].acquisitions == 1
    assert statistics.total.acquisitions == 21


def test_machine_pauses_while_many_readers_become_holders() -> None:
    world = MachineWorld()
    client = world.session()
    world.do(make.contend(client.session, client.epoch, "/lock/writer__lock__"))
    client.multi(*[creating("/lock/a__rlock__", mode=EPHEMERAL_SEQUENTIAL)] * (10 * STEP))

    steps = world.steps(make.delete(client.session, client.epoch, "/lock/writer__lock__0000000000", ANY_VERSION))

    assert len(list(steps)) >= 10
    assert world.machine.indexes.lock_statistics.total.acquisitions == 1 + 10 * STEP
