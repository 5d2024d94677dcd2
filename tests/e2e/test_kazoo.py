"""Unmodified kazoo while leaders are killed and restarted: its recipes keep their guarantees."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss, KazooException
from kazoo.recipe.queue import LockingQueue

from coord import Cluster, EmbeddedServer
from tests.e2e.clusters import TEST_TIMEOUT
from tests.e2e.kazoo_clients import client_of
from tests.waiting import wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(120)]

KILLS = 2


@contextmanager
def beside(over: threading.Event, *functions: Callable[[], None]) -> Iterator[None]:
    """Run functions in threads for the duration of the scope. Then `over` tells them to end."""
    with ThreadPoolExecutor(len(functions)) as pool:
        running = [pool.submit(function) for function in functions]
        try:
            yield
        finally:
            over.set()
        for function in running:
            function.result()


def kill_leaders(cluster: Cluster, between: Callable[[int], None]) -> None:
    """Repeat `KILLS` times: kill the leader, wait for the next one, restart the member."""
    for kill in range(KILLS):
        leader = cluster.leader()
        cluster.kill(leader)
        cluster.leader()
        between(kill)
        cluster.start(leader)


@pytest.mark.ci
def test_kazoo_lock_has_one_holder_through_leader_kills(coord_cluster: Cluster) -> None:
    holders: list[str] = []
    at_once: list[int] = []
    grants = {"a": 0, "b": 0, "c": 0}
    over = threading.Event()

    def contend(name: str) -> None:
        with client_of(coord_cluster) as client:
            lock = client.Lock("/lock", name)
            while not over.is_set():
                try:
                    with lock:
                        holders.append(name)
                        at_once.append(len(holders))
                        grants[name] += 1
                        over.wait(0.02)
                        holders.remove(name)
                except KazooException:
                    continue

    def until_each_had(more: int) -> None:
        before = dict(grants)
        wait_until(lambda: all(grants[name] >= before[name] + more for name in grants))

    with beside(over, *(partial(contend, name) for name in grants)):
        until_each_had(2)
        kill_leaders(coord_cluster, lambda kill: until_each_had(2))
    assert max(at_once) == 1


@pytest.mark.slow
def test_kazoo_election_has_one_leader_at_a_time(coord_cluster: Cluster) -> None:
    leading: list[str] = []
    reigns: list[str] = []
    at_once: list[int] = []
    over = threading.Event()

    def run_candidate(name: str) -> None:
        def lead() -> None:
            leading.append(name)
            at_once.append(len(leading))
            reigns.append(name)
            over.wait(0.3)
            leading.remove(name)

        with client_of(coord_cluster) as client:
            election = client.Election("/election", name)
            while not over.is_set():
                try:
                    election.run(lead)
                except KazooException:
                    continue

    def until_three_reigned(kill: int) -> None:
        goal = len(reigns) + 3
        wait_until(lambda: len(reigns) >= goal)

    with beside(over, partial(run_candidate, "a"), partial(run_candidate, "b")):
        kill_leaders(coord_cluster, until_three_reigned)
    assert max(at_once) == 1
    assert set(reigns) == {"a", "b"}


@pytest.mark.slow
def test_kazoo_party_keeps_live_members(coord_cluster: Cluster) -> None:
    with client_of(coord_cluster) as first, client_of(coord_cluster) as second:
        parties = [client.Party("/party", name) for client, name in ((first, "one"), (second, "two"))]
        for party in parties:
            party.join()
        sessions = [first.client_id[0], second.client_id[0]]

        def check(kill: int) -> None:
            assert sorted(parties[kill % 2]) == ["one", "two"]

        kill_leaders(coord_cluster, check)
        assert [first.client_id[0], second.client_id[0]] == sessions, "a session survives its server"


@pytest.mark.slow
def test_kazoo_queue_loses_no_item(coord_cluster: Cluster) -> None:
    """kazoo's LockingQueue deletes an item only when its consumer was told so, or when the reply was lost.

    If a kazoo consumer does not learn whether it took or consumed an item, it holds the item unknowingly until its
    session ends. So a consumer with an unknown outcome, or without an item for a while, starts again with a new
    session.
    """
    items = [b"%d" % number for number in range(40)]
    taken: list[bytes] = []
    doubtful: set[bytes] = set()
    enough = threading.Event()

    def consume() -> None:
        while not enough.is_set():
            with client_of(coord_cluster) as client:
                live(client.LockingQueue("/queue"))

    def live(queue: LockingQueue) -> None:
        item = None
        try:
            while (item := queue.get(timeout=0.5)) is not None:
                if queue.consume():
                    taken.append(item)
        except ConnectionLoss:
            if item is not None:
                doubtful.add(item)

    with client_of(coord_cluster) as producer:
        queue = producer.LockingQueue("/queue")
        half = len(items) // KILLS

        def produce(kill: int) -> None:
            for item in items[kill * half : (kill + 1) * half]:
                producer.retry(queue.put, item)

        with beside(enough, consume, consume):
            kill_leaders(coord_cluster, produce)
            wait_until(lambda: doubtful.union(taken) == set(items))
    assert len(doubtful) <= 2 * KILLS
    assert len(taken) == len(set(taken))


@pytest.mark.ci
def test_kazoo_queues_deliver_by_priority(coord_cluster: Cluster) -> None:
    with client_of(coord_cluster) as client:
        plain, locking = client.Queue("/plain"), client.LockingQueue("/locking")
        for queue in plain, locking:
            queue.put(b"later")
            queue.put(b"urgent", priority=7)

        assert [plain.get() for _ in range(3)] == [b"urgent", b"later", None]
        assert locking.get(TEST_TIMEOUT) == b"urgent"
        assert locking.release()
        for expected in b"urgent", b"later":
            assert locking.get(TEST_TIMEOUT) == expected
            assert locking.consume()
        assert len(locking) == 0


@pytest.mark.ci
def test_kazoo_barriers_hold_their_participants(coord_cluster: Cluster) -> None:
    with client_of(coord_cluster) as first, client_of(coord_cluster) as second, ThreadPoolExecutor(1) as pool:
        gate = first.Barrier("/gate")
        gate.create()
        assert not gate.wait(0.01)
        waiting = pool.submit(gate.wait, TEST_TIMEOUT)
        second.sync("/gate")
        assert second.Barrier("/gate").remove()
        assert waiting.result()

        one, two = first.DoubleBarrier("/round", 2), second.DoubleBarrier("/round", 2)
        entering = pool.submit(one.enter)
        wait_until(lambda: bool(second.exists(one.create_path)))
        assert not entering.done()
        two.enter()
        entering.result(TEST_TIMEOUT)
        assert one.participating
        assert two.participating
        leaving = pool.submit(one.leave)
        two.leave()
        leaving.result(TEST_TIMEOUT)


@pytest.mark.slow
def test_kazoo_counter_loses_no_acknowledged_increment(coord_cluster: Cluster) -> None:
    added = unsure = 0
    over = threading.Event()

    def count() -> None:
        nonlocal added, unsure
        with client_of(coord_cluster) as client:
            counter = client.Counter("/counter")
            while not over.is_set():
                try:
                    counter += 1
                    added += 1
                except ConnectionLoss:
                    unsure += 1

    def until_more_are_added(kill: int) -> None:
        before = added
        wait_until(lambda: added > before + 20)

    with beside(over, count):
        kill_leaders(coord_cluster, until_more_are_added)

    with client_of(coord_cluster) as client:
        value = client.Counter("/counter").value
    # kazoo's retries may add twice after a lost reply, but acknowledged increments are never lost.
    assert added <= value <= added + unsure + 2 * KILLS


@pytest.mark.ci
def test_kazoo_data_watch_sees_last_value_of_each_term(coord_cluster: Cluster) -> None:
    seen: list[bytes] = []

    with client_of(coord_cluster) as watcher, client_of(coord_cluster) as writer:
        watcher.ensure_path("/watched")
        watcher.DataWatch("/watched", lambda data, stat: seen.append(data))

        def write(kill: int) -> None:
            writer.retry(writer.set, "/watched", b"%d" % kill)
            wait_until(lambda: bool(seen) and seen[-1] == b"%d" % kill)

        kill_leaders(coord_cluster, write)
    numbers = [int(value) for value in seen if value]
    assert numbers == sorted(numbers), "never back"


@pytest.mark.ci
def test_client_with_many_large_replies_gets_all(coord_server: EmbeddedServer) -> None:
    """ZooKeeper buffers replies to a slow reader without a limit. Here the reader's next requests wait instead."""
    client = KazooClient(coord_server.address)
    client.start()
    try:
        for path, size, count in (("/large", 1_000_000, 40), ("/small", 4_000, 5_000)):
            client.create(path, bytes(size))
            answers = [client.get_async(path) for _ in range(count)]
            assert all(len(answer.get(TEST_TIMEOUT)[0]) == size for answer in answers)
    finally:
        client.stop()
        client.close()
