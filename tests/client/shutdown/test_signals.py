"""`stop_on_signals`, and the exit of a worker's process."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from textwrap import dedent
from typing import Any

import anyio
import pytest
import trio

import coord_client
from coord_client._grants.life_cycle import CLEANUP_AFTER_STOP
from coord_client.sync import Client, Create, Item, Leadership, connect, stop_on_signals
from tests.waiting import WAIT_TIMEOUT, until

pytestmark = pytest.mark.e2e

Run = Callable[[Callable[[], Awaitable[None]]], None]
on_each_loop = pytest.mark.parametrize("run", [trio.run, lambda main: asyncio.run(main())], ids=["trio", "asyncio"])


def send(number: signal.Signals) -> None:
    os.kill(os.getpid(), number)


@pytest.fixture
def client(coord_address: str) -> Iterator[Client]:
    """A client for threads. The queue `/jobs` has three items."""
    with connect(coord_address) as opened:
        opened.queue("/jobs").put_all([b"a", b"b", b"c"])
        yield opened


def attempts_left(client: Client) -> list[tuple[bytes, int]]:
    left = []
    while client.queue("/jobs").size():
        with client.queue("/jobs").take(timeout=5) as item:
            left.append((item.value, item.attempt))
    return left


@on_each_loop
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_loop_around_take_finishes_its_item(
    run: Run, number: signal.Signals, client: Client, coord_address: str
) -> None:
    async def main() -> None:
        async with coord_client.connect(coord_address) as worker, coord_client.stop_on_signals(worker):
            for _ in range(3):
                async with worker.queue("/jobs").take() as item:
                    send(number)
                    await item.wait_for_stop()
                    send(signal.SIGTERM)  # as from a wrapper such as `uv run`
                    await anyio.sleep(0.05)
                    await item.consume()

    run(main)

    assert attempts_left(client) == [(b"b", 1), (b"c", 1)]


@pytest.mark.ci
def test_signal_in_an_overdue_block_begins_the_shutdown(coord_address: str) -> None:
    async def ignore_loss(worker: coord_client.Client) -> None:
        async with worker.lock("/lock", max_hold=0.1):
            overdue_at = time.monotonic() + 2  # the cleanup after a loss gets 1 s
            while time.monotonic() < overdue_at:
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(0.05)
            send(signal.SIGTERM)
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0.05)

    async def main() -> bool:
        async with coord_client.connect(coord_address) as worker, coord_client.stop_on_signals(worker):
            await asyncio.gather(ignore_loss(worker), return_exceptions=True)
            await asyncio.sleep(5)
            return False
        return True

    assert asyncio.run(main())


def test_loop_around_take_in_the_main_thread_finishes_its_item(client: Client, coord_address: str) -> None:
    with connect(coord_address) as worker, stop_on_signals(worker):
        for _ in range(3):
            with worker.queue("/jobs").take():
                send(signal.SIGTERM)
                time.sleep(0.05)

    assert attempts_left(client) == [(b"b", 1), (b"c", 1)]


def test_threads_that_wait_for_work_end_so_that_they_can_be_joined(client: Client, coord_address: str) -> None:
    def take() -> None:
        with worker.queue("/empty").take():
            pass

    def work(item: Item[bytes]) -> None:
        send(signal.SIGTERM)
        item.wait_for_stop()
        item.consume()

    with connect(coord_address) as worker, ThreadPoolExecutor(2) as pool, stop_on_signals(worker):
        # The pool begins the third call only after the signal.
        calls: list[Future[Any]] = [
            pool.submit(take),
            *(pool.submit(worker.queue("/jobs").run, work) for _ in range(2)),
        ]
        time.sleep(WAIT_TIMEOUT)

    assert all(isinstance(call.exception(), SystemExit) for call in calls)
    assert attempts_left(client) == [(b"b", 1), (b"c", 1)]


def test_signal_ends_a_sleep_of_the_main_thread(client: Client) -> None:
    began = time.monotonic()
    with stop_on_signals(client):
        threading.Timer(0.05, send, [signal.SIGTERM]).start()
        time.sleep(WAIT_TIMEOUT)

    assert time.monotonic() - began < WAIT_TIMEOUT / 2


@on_each_loop
def test_all_functions_of_all_clients_stop_at_the_same_time(run: Run, client: Client, coord_address: str) -> None:
    async def work(item: coord_client.Item[bytes]) -> None:
        busy.append(item)
        await until(lambda: len(busy) == 2 and all(each.should_stop() for each in busy))
        await item.consume()

    async def main() -> None:
        async with (
            coord_client.connect(coord_address) as one,
            coord_client.connect(coord_address) as other,
            coord_client.stop_on_signals(one, other),
            one.queue("/jobs").running(work),
            other.queue("/jobs").running(work),
        ):
            await until(lambda: len(busy) == 2)
            send(signal.SIGTERM)
            await anyio.sleep_forever()

    busy = list[coord_client.Item[bytes]]()
    run(main)

    assert attempts_left(client) == [(b"c", 1)]


@on_each_loop
def test_code_after_an_interrupted_lock_does_not_run(run: Run, coord_address: str) -> None:
    async def main() -> None:
        async with coord_client.connect(coord_address) as worker, coord_client.stop_on_signals(worker):
            async with worker.lock("/lock") as held:
                try:
                    send(signal.SIGTERM)
                    await anyio.sleep_forever()
                finally:
                    steps.append(f"cleans up, lost: {held.lost}")
            steps.append("takes the work for finished")

    steps = list[str]()
    run(main)

    assert steps == ["cleans up, lost: None"]


@on_each_loop
def test_second_ctrl_c_ends_the_grace_period(run: Run, client: Client, coord_address: str) -> None:
    async def hang(item: coord_client.Item[bytes]) -> None:
        send(signal.SIGINT)
        await item.wait_for_stop()
        send(signal.SIGINT)
        await anyio.sleep_forever()

    async def main() -> None:
        async with coord_client.connect(coord_address) as worker:
            with anyio.fail_after(WAIT_TIMEOUT):
                async with coord_client.stop_on_signals(worker):
                    await worker.queue("/jobs", grace_period=600).run(hang)

    run(main)

    assert sorted(attempts_left(client)) == [(b"a", 2), (b"b", 1), (b"c", 1)]


@on_each_loop
def test_signal_does_not_reach_the_grants_inside_of_a_job(run: Run, client: Client, coord_address: str) -> None:
    async def step(held: coord_client.Held) -> None:
        send(signal.SIGTERM)
        await items[0].wait_for_stop()
        seen.append(held.should_stop())

    async def main() -> None:
        async def job(item: coord_client.Item[bytes]) -> None:
            items.append(item)
            await worker.election("/lock").run(step)
            await item.consume()
            async with worker.lock("/lock") as held:
                await step(held)

        async with coord_client.connect(coord_address) as worker, coord_client.stop_on_signals(worker):
            await worker.queue("/jobs").run(job)

    items, seen = list[coord_client.Item[bytes]](), list[bool]()
    run(main)

    assert seen == [False, False]
    assert attempts_left(client) == [(b"b", 1), (b"c", 1)]


@on_each_loop
def test_clean_up_can_take_a_lock_with_a_grace_period(run: Run, coord_address: str) -> None:
    async def main() -> None:
        async with coord_client.connect(coord_address) as worker:
            async with coord_client.stop_on_signals(worker):
                send(signal.SIGTERM)
                await anyio.sleep_forever()
            with anyio.fail_after(WAIT_TIMEOUT):
                async with worker.lock("/lock", grace_period=10):
                    await anyio.sleep(0.01)
                    steps.append("saved")

    steps = list[str]()
    run(main)

    assert steps == ["saved"]


def test_lock_that_is_won_after_the_signal_should_stop(client: Client, coord_address: str) -> None:
    def stand_by() -> bool:
        with worker.lock("/lock") as held:
            return held.should_stop()

    with connect(coord_address) as worker, ThreadPoolExecutor() as pool:
        with client.lock("/lock"), stop_on_signals(worker):
            standby = pool.submit(stand_by)
            send(signal.SIGTERM)
            time.sleep(WAIT_TIMEOUT)

        assert standby.result()


@pytest.mark.ci
def test_stop_of_a_leader_that_consumes_in_a_thread_prints_nothing(client: Client, coord_address: str) -> None:
    run_program(
        """
        import os, signal, sys, threading, time
        from coord_client.sync import connect, stop_on_signals

        def job(item):
            os.kill(os.getpid(), signal.SIGTERM)
            item.wait_for_stop()
            item.consume()

        with connect(sys.argv[1]) as client, stop_on_signals(client):
            thread = threading.Thread(target=client.queue("/empty").run, args=[job])
            thread.start()
            try:
                client.election("/leader", grace_period=0).run(lambda _: client.queue("/jobs").run(job))
            finally:
                thread.join()
        """,
        coord_address,
    )

    assert attempts_left(client) == [(b"b", 1), (b"c", 1)]


@pytest.mark.parametrize("then", ["ctrl-c", pytest.param("end of the clean-up", marks=pytest.mark.ci)])
def test_block_that_swallows_its_interruption_is_interrupted_again(then: str, coord_address: str) -> None:

    def swallow() -> None:
        swallowed.append(True)
        if then == "ctrl-c":
            send(signal.SIGINT)

    async def main() -> None:
        async with (
            coord_client.connect(coord_address) as worker,
            coord_client.stop_on_signals(worker),
        ):
            with suppress(asyncio.CancelledError):
                send(signal.SIGTERM)
                await asyncio.sleep(WAIT_TIMEOUT)
            swallow()
            await asyncio.sleep(WAIT_TIMEOUT)
            pytest.fail("no second interruption")

    swallowed = list[bool]()
    asyncio.run(main())
    with connect(coord_address) as worker, stop_on_signals(worker):
        with suppress(SystemExit):
            send(signal.SIGTERM)
            time.sleep(WAIT_TIMEOUT)
        swallow()
        time.sleep(WAIT_TIMEOUT)
        pytest.fail("no second interruption")

    assert len(swallowed) == 2


def test_close_after_a_signal_waits_for_the_lock_of_another_thread(client: Client, coord_address: str) -> None:
    def serve_request() -> None:
        with worker.lock("/order") as held:
            send(signal.SIGTERM)
            time.sleep(0.3)
            worker.transaction(held.fence(), Create("/saved"))

    with ThreadPoolExecutor() as pool, connect(coord_address) as worker, stop_on_signals(worker):
        request = pool.submit(serve_request)
        time.sleep(WAIT_TIMEOUT)

    request.result()
    assert client.exists("/saved")


@pytest.mark.ci
def test_queued_request_finishes_if_its_thread_is_joined_after_the_block(client: Client, coord_address: str) -> None:
    def serve_request() -> None:
        with worker.lock("/order", timeout=WAIT_TIMEOUT) as held:
            worker.transaction(held.fence(), Create("/saved"))

    rival = client.lock("/order").acquire()
    with connect(coord_address) as worker, ThreadPoolExecutor() as pool, stop_on_signals(worker):
        request = pool.submit(serve_request)
        threading.Timer(CLEANUP_AFTER_STOP + 1, rival.release).start()
        send(signal.SIGTERM)
        time.sleep(WAIT_TIMEOUT)

    request.result()
    assert client.exists("/saved")


def test_job_of_a_thread_that_returns_without_its_cancellation_is_consumed(client: Client, coord_address: str) -> None:
    def work(_: Item[bytes]) -> None:
        send(signal.SIGTERM)
        time.sleep(0.3)

    with connect(coord_address) as worker, stop_on_signals(worker):
        worker.queue("/jobs", grace_period=0.01).run(work)

    assert attempts_left(client) == [(b"b", 1), (b"c", 1)]


def test_check_ends_the_endless_loop_of_a_thread_at_once(client: Client, coord_address: str) -> None:
    def lead(leadership: Leadership) -> None:
        send(signal.SIGINT)
        try:
            while time.monotonic() < began + WAIT_TIMEOUT:
                leadership.check()
                time.sleep(0.01)
        finally:
            worker.transaction(leadership.fence(), Create("/saved"))

    began = time.monotonic()
    with connect(coord_address) as worker, stop_on_signals(worker):
        worker.election("/leader", grace_period=0).run(lead)

    assert client.exists("/saved")


def test_stopping_client_leaves_a_period_to_other_workers(client: Client, coord_address: str) -> None:
    with connect(coord_address) as worker:
        with stop_on_signals(worker):
            send(signal.SIGTERM)
            time.sleep(WAIT_TIMEOUT)
        with worker.once_per("/report", 60) as run:
            assert run is None

    with client.once_per("/report", 60) as run:
        assert run is not None


@pytest.mark.ci
def test_forked_child_reacts_to_sigterm_as_without_the_block(coord_address: str) -> None:
    run_program(
        """
        import os, signal, sys, time, warnings
        from concurrent.futures import ThreadPoolExecutor
        from coord_client.sync import connect, stop_on_signals

        def terminate_child(delay, work):
            if (child := os.fork()) == 0:
                signal.alarm(10)
                work()
            if delay:
                time.sleep(delay)
            os.kill(child, signal.SIGTERM)
            return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])

        def run_native_code():
            sum(range(10**12))

        warnings.simplefilter("ignore")  # about a fork with threads
        with connect(sys.argv[1]) as client, stop_on_signals(client), ThreadPoolExecutor() as threads:
            for delay in [0.2] + [0] * 20:
                assert terminate_child(delay, run_native_code) == -signal.SIGTERM
                assert threads.submit(terminate_child, delay, run_native_code).result() == -signal.SIGTERM
            assert signal.SIGTERM not in signal.pthread_sigmask(signal.SIG_BLOCK, [])

            ours = signal.signal(signal.SIGTERM, lambda *_: os._exit(7))
            assert terminate_child(0.2, signal.pause) == 7
            signal.signal(signal.SIGTERM, lambda *arguments: ours(*arguments))
            assert terminate_child(0.2, signal.pause) == -signal.SIGTERM
        """,
        coord_address,
    )


@pytest.mark.ci
def test_program_without_the_block_forks_with_its_own_signal_mask(coord_address: str) -> None:
    run_program(
        """
        import os, signal
        masks = []
        os.register_at_fork(before=lambda: masks.append(signal.pthread_sigmask(signal.SIG_BLOCK, [])))
        from coord_client.sync import stop_on_signals

        if os.fork() == 0:
            os._exit(0)
        assert signal.SIGTERM not in masks[0]
        """,
        coord_address,
    )


def test_handlers_exist_only_within_the_scope(coord_address: str) -> None:
    def handlers() -> list[object]:
        return [signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)]

    before = handlers()
    with connect(coord_address) as worker, worker.election("/lock").running(lambda held: held.wait_for_stop()):
        assert handlers() == before
        with stop_on_signals(worker):
            assert handlers() != before
        assert handlers() == before

        with ThreadPoolExecutor() as pool, pytest.raises(RuntimeError, match="in the main thread"):
            pool.submit(stop_on_signals(worker).__enter__).result()


def run_program(source: str, address: str, *, may_cut_off_work: bool = False) -> None:
    ended = subprocess.run(
        [sys.executable, "-c", dedent(source), address],
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT,
        check=False,
    )
    errors = ended.stderr.splitlines()
    if may_cut_off_work:
        errors = [line for line in errors if "cuts off" not in line and "cutting off" not in line]
    assert (ended.returncode, errors) == (0, [])


@pytest.mark.ci
def test_exit_of_the_interpreter_finishes_the_job(client: Client, coord_address: str) -> None:
    run_program(
        """
        import sys, threading
        from coord_client.sync import connect

        def work(item):
            began.set()
            item.wait_for_stop()
            client.create("/done")
            item.consume()

        began, client = threading.Event(), connect(sys.argv[1])
        (scope := client.queue("/jobs").running(work)).__enter__()
        began.wait()
        """,
        coord_address,
    )

    assert client.exists("/done")
    assert attempts_left(client) == [(b"b", 1), (b"c", 1)]


@pytest.mark.ci
def test_exit_on_asyncio_closes_the_session_and_keeps_the_interrupted_job(client: Client, coord_address: str) -> None:
    """`asyncio.run` cancels all tasks: the connection's, and the job's, which swallows the cancellation."""
    run_program(
        """
        import asyncio, contextlib, sys
        from coord_client import connect

        async def work(item):
            asyncio.get_running_loop().call_later(0.01, sys.exit, 0)
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(600)

        async def main():
            async with connect(sys.argv[1], session_timeout=40) as client, client.election("/leader"):
                await client.create("/member", ephemeral=True)
                await client.queue("/jobs").run(work)

        asyncio.run(main())
        """,
        coord_address,
        may_cut_off_work=True,
    )

    assert client.election("/leader").leader() is None
    assert not client.exists("/member")
    assert sorted(attempts_left(client)) == [(b"a", 2), (b"b", 1), (b"c", 1)]


IGNORES_ITS_STOP = """
import asyncio, sys, time
import anyio, trio
import coord_client, coord_client.sync

async def hang(held):
    print("running", flush=True)
    await held.wait_for_stop()
    print("stopping", flush=True)
    await anyio.sleep(600)

def hang_in_thread(held):
    print("running", flush=True)
    held.wait_for_stop()
    print("stopping", flush=True)
    time.sleep(600)

async def main():
    async with coord_client.connect(address) as client:
        worker = client.partitions("/group", [0])
        if method == "run":
            await worker.run(hang)
        async with worker.running(hang):
            await anyio.sleep(600)

def main_in_thread():
    with coord_client.sync.connect(address) as client:
        worker = client.partitions("/group", [0])
        if method == "run":
            worker.run(hang_in_thread)
        with worker.running(hang_in_thread):
            time.sleep(600)

address, runtime, method = sys.argv[1:]
if runtime == "asyncio":
    asyncio.run(main())
elif runtime == "trio":
    trio.run(main)
else:
    main_in_thread()
"""


@pytest.mark.ci
@pytest.mark.parametrize("method", ["run", "running"])
@pytest.mark.parametrize("runtime", ["asyncio", "trio", "threads"])
def test_second_ctrl_c_ends_a_program_without_signal_handlers(
    runtime: str, method: str, client: Client, coord_address: str
) -> None:
    command = [sys.executable, "-c", IGNORES_ITS_STOP, coord_address, runtime, method]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            for state in ("running", "stopping"):
                assert process.stdout.readline().strip() == state
                time.sleep(0.3)  # trio raises KeyboardInterrupt in whichever task is running
                process.send_signal(signal.SIGINT)

            process.wait(timeout=5)
        finally:
            process.kill()

    # The thread was still in its step, so its partition expires with the session.
    assert len(client.lock("/group/owners/0").holders()) == (runtime == "threads")
