"""`run` and `running` in threads: the function gets a thread, and the grant is held until that thread has ended."""

import sys
import threading
import time

import pytest

from coord_client.sync import connect
from coord_client.sync.recipes import Held, Leadership, Partition, Partitioner
from tests.waiting import wait_until

pytestmark = pytest.mark.e2e


def test_function_is_stopped_by_a_loss_and_runs_again(coord_address: str) -> None:
    tokens = []

    def work(leadership: Leadership) -> int:
        tokens.append(leadership.token)
        if len(tokens) == 1:
            other.delete(leadership.znode)
            leadership.sleep(600)
        client.create("/result")
        return threading.get_ident()

    with connect(coord_address) as client, connect(coord_address) as other:
        assert client.election("/leader").run(work) != threading.get_ident()

    assert tokens[0] < tokens[1]


def test_end_of_the_scope_waits_for_the_thread_before_the_release(coord_address: str) -> None:
    started, holders = threading.Event(), list[object]()

    def work(held: Held) -> None:
        started.set()
        while not held.lost:  # the caller stops the function, and no call of the client interrupts it
            time.sleep(0.01)

    def slow_to_stop(held: Held) -> None:
        try:
            work(held)
        finally:
            time.sleep(0.2)
            asking = threading.Thread(target=lambda: holders.append(other.lock("/lock").holder()))
            asking.start()
            asking.join()

    with connect(coord_address) as client, connect(coord_address) as other:
        with client.lock("/lock").running(slow_to_stop):
            assert started.wait(10)

        assert holders != [None]
        assert len(holders) == 1
        wait_until(lambda: other.lock("/lock").holder() is None)


def test_errors_reach_the_caller_and_leave_the_client_usable(coord_address: str) -> None:
    async def asynchronous(held: Held) -> None: ...

    with connect(coord_address) as client:
        with pytest.raises(ZeroDivisionError):
            client.lock("/lock").run(lambda held: 1 / 0)
        with pytest.raises(RuntimeError, match="SystemExit"):
            client.lock("/lock").run(lambda held: sys.exit(1))
        with pytest.raises(TypeError, match="a plain function"):
            client.lock("/lock").running(asynchronous)

        assert client.lock("/lock").holder() is None


def test_threads_of_moved_partitions_end(coord_address: str) -> None:
    owned: set[tuple[str, int]] = set()

    def work(partition: Partition[int]) -> None:
        owned.add(key := (partition.name, partition.id))
        try:
            partition.sleep(600)
        finally:
            owned.remove(key)

    with connect(coord_address, name="a") as a, connect(coord_address, name="b") as b:
        with Partitioner(a, "/group", range(4)).running(work):
            wait_until(lambda: len(owned) == 4)
            with Partitioner(b, "/group", range(4)).running(work):
                wait_until(lambda: owned == {("a", 0), ("a", 1), ("b", 2), ("b", 3)})

        assert owned == set()
