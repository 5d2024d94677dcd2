"""Programs for `test_sync_processes`. Each runs in its own process with `host:port/chroot` as its argument."""

import asyncio
import atexit
import errno
import functools
import gc
import multiprocessing
import os
import resource
import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn

import coord_client
from coord_client.sync import Client, Held, SessionState, Set, client_per_process, connect
from coord_protocol.errors import NodeExists

WORKERS = 2
ROUNDS = 10

report = functools.partial(print, flush=True)  # the tests read the output


def forgets_to_close(server: str) -> None:
    """Exit without closing a client, a lock, and a thread that waits forever."""
    client = connect(server)
    client.create("/mine", ephemeral=True)
    client.lock("/lock").__enter__()
    _, change = client.exists_and_watch("/never")
    threading.Thread(target=change.wait, daemon=True).start()


def closes_at_the_exit_beside_a_daemon_thread(server: str) -> None:
    """Close the client in an exit handler, while a daemon thread hangs in the block of a lock."""

    def hold() -> None:
        with client.lock("/lock"):
            is_holding.set()
            threading.Event().wait()

    client = connect(server)
    atexit.register(client.close)
    client.create("/mine", ephemeral=True)
    is_holding = threading.Event()
    threading.Thread(target=hold, daemon=True).start()
    is_holding.wait()


def closes_in_the_child_of_a_daemon_thread(server: str) -> None:
    """Print whether a close has waited for a thread's block, in a process all of whose threads are daemons."""

    def hold(client: Client) -> None:
        with suppress(coord_client.LockLost), client.lock("/lock"):
            is_holding.set()
            time.sleep(0.5)
            has_finished.set()

    def run_child() -> None:
        with connect(server) as client:
            threading.Thread(target=hold, args=[client]).start()
            is_holding.wait()
        report(has_finished.is_set())

    is_holding, has_finished = threading.Event(), threading.Event()
    child = multiprocessing.get_context("fork").Process(target=run_child)
    starter = threading.Thread(target=child.start, daemon=True)
    starter.start()
    starter.join()
    child.join()


def fails_while_holding(server: str) -> None:
    """Raise an error while holding a lock. Exits with status 3."""
    client = connect(server)
    client.create("/mine", ephemeral=True)
    with client.lock("/lock"):
        sys.exit(3)


def waits_for_a_lock_until_ctrl_c(server: str) -> None:
    """Wait for a lock until Ctrl-C, then print the number of contenders in the queue."""
    client = connect(server)
    try:
        with client.lock("/lock"):
            raise AssertionError("got the lock, although the test holds it")
    except KeyboardInterrupt:
        report("interrupted;", len(client.get_children("/lock")), "in the queue")


def reads_events_until_ctrl_c(server: str) -> None:
    """Read events until Ctrl-C, then continue to use the client."""
    with connect(server) as client:
        try:
            with client.watch("/") as changes:
                client.create("/watching")
                for _, (event,), _ in changes:
                    report(event.type.name, "of", event.path)
        except KeyboardInterrupt:
            report("interrupted;", client.state.value)


def connects_without_free_descriptors(server: str) -> None:
    """Connect while the event loop cannot open its descriptors, and again when it can."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, hard))
    try:
        connect(server)
    except OSError as error:
        report(errno.errorcode[error.errno or 0])
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    with connect(server) as client:
        report(client.state.value)


# The exit. Each program creates `/late`, and an ephemeral znode `/mine` that must be deleted with its session.


def _work_late(client: Client) -> None:
    client.create("/mine", ephemeral=True)
    client.create("/late")


def _by_name(server: str) -> str:
    return server.replace("127.0.0.1", "localhost")


def _after_main_thread(work: Callable[[], object]) -> None:
    def run() -> None:
        threading.main_thread().join()
        work()

    threading.Thread(target=run).start()


def connects_after_the_main_thread(server: str) -> None:
    _after_main_thread(lambda: _work_late(connect(_by_name(server))))


def runs_asyncio_after_the_main_thread(server: str) -> None:
    async def work() -> None:
        async with coord_client.connect(_by_name(server)) as client:
            await client.create("/late")

    _after_main_thread(lambda: asyncio.run(work()))


def registers_an_exit_handler_before_it_connects(server: str) -> None:
    atexit.register(lambda: _work_late(client))
    client = connect(server)


def registers_an_exit_handler_after_it_connects(server: str) -> None:
    atexit.register(_work_late, connect(server))


def connects_in_an_exit_handler(server: str) -> None:
    atexit.register(lambda: _work_late(connect(_by_name(server))))


def _leave_a_thread(server: str) -> None:
    client = connect(server)
    _after_main_thread(lambda: _work_late(client))


def leaves_a_thread_in_a_forked_process(server: str) -> None:
    multiprocessing.get_context("fork").Process(target=_leave_a_thread, args=(server,)).start()


def leaves_a_thread_in_a_child_of_a_fork_server(server: str) -> None:
    """Use the default start method of Linux. The preloaded module has registered its exit handler before the fork."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["coord_client.sync"])
    child = context.Process(target=_leave_a_thread, args=(server,))
    child.start()
    child.join()


class _Owner:
    """Closes its client when it is collected."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.cycle = self

    def __del__(self) -> None:
        self.client.close()


def collects_a_client_in_its_own_thread(server: str) -> None:
    gc.disable()
    _work_late(_Owner(connect(server)).client)
    with connect(server) as other, other.config("/late", parse=lambda _: gc.collect()):
        stat, change = other.exists_and_watch("/mine")
        if stat is not None:
            change.wait()


class _ConnectsWhenCollected:
    def __init__(self, server: str) -> None:
        self.calls = functools.partial(connect, server), RuntimeError, os.write

    def __del__(self) -> None:
        connect, refused, write = self.calls
        try:
            connect()
        except refused:
            write(1, b"refused")


def connects_while_modules_are_removed(server: str) -> None:
    """No thread runs any more, so the call must fail instead of waiting forever."""
    vars(sys.modules["__main__"])["kept"] = _ConnectsWhenCollected(server)


# fork.


def forks_while_holding(server: str) -> None:
    """Fork while holding a lock. The child cannot use the parent's client, uses its own, and exits normally."""
    with connect(server, name="parent") as client, client.states() as states:
        session_id = client.session_id
        with client.lock("/lock") as held:
            child = os.fork()
            if child == 0:
                _use_in_child(client, held)
                with connect(server, name="child") as own:
                    assert _holder(own) == ("parent", held.token)
                    own.create("/child")
                sys.exit(7)
            assert _status_of(child) == 7
            client.transaction(held.fence(), Set("/child", b"seen"))
        assert client.session_id == session_id
        client.close()
        assert list(states) == [SessionState.CONNECTED], "the connection was disturbed"


def _holder(client: Client) -> tuple[str, int]:
    [holder] = client.lock("/lock").holders()
    return holder.name, holder.token


def _use_in_child(client: Client, held: Held) -> None:
    uses: list[Callable[[], object]] = [
        lambda: client.get("/"),
        lambda: client.state,
        lambda: client.lock("/lock"),
        client.__enter__,
        held.fence,
    ]
    for use in uses:
        try:
            use()
        except RuntimeError as error:
            assert "connect() again" in str(error)  # noqa: PT017  (not a test's process)
        else:
            raise AssertionError("a child has used what is its parent's")


@client_per_process
def get_client() -> Client:
    return connect(sys.argv[1])


def forks_while_a_thread_connects(server: str) -> None:
    """The child must not wait for the parent's attempt, whose thread it lacks."""
    parent = os.getpid()
    is_connecting = threading.Event()

    @client_per_process
    def get_slow_client() -> Client:
        if os.getpid() == parent:
            is_connecting.set()
            threading.Event().wait(60)
        return connect(server)

    threading.Thread(target=get_slow_client, daemon=True).start()
    assert is_connecting.wait(10)
    child = os.fork()
    if child == 0:
        signal.alarm(10)
        assert get_slow_client().exists("/")
        sys.exit(0)
    assert _status_of(child) == 0


def hands_work_to_a_pool(server: str) -> None:
    """Use the client in worker processes that `multiprocessing` forks."""
    get_client().create("/jobs")
    with multiprocessing.get_context("fork").Pool(WORKERS) as pool:
        created = pool.map(_create_job, ["/jobs/n-"] * ROUNDS)
        pool.close()
        pool.join()
    assert sorted(created) == [f"/jobs/n-{number:010}" for number in range(ROUNDS)]
    assert get_client().get_children("/sessions") == [], "a worker's session was not closed"


def _create_job(prefix: str) -> str:
    client = get_client()
    client.ensure_path("/sessions")
    with suppress(NodeExists):  # unless this is our first job
        client.create(f"/sessions/{os.getpid()}", ephemeral=True)
    return client.create(prefix, sequence=True)


def serves_with_forked_workers(server: str) -> None:
    """Behave as gunicorn does: load the application before the fork, stop the workers with SIGTERM."""
    master = get_client()
    master.create("/sum", b"0")
    master.create("/done")
    workers = [_start_worker() for _ in range(WORKERS)]
    while len(master.get_children("/done")) < WORKERS:
        pass
    assert master.get("/sum").data == b"%d" % (WORKERS * ROUNDS)
    for worker in workers:
        os.kill(worker, signal.SIGTERM)
    assert [_status_of(worker) for worker in workers] == [0] * WORKERS
    assert master.get_children("/done") == [], "a worker's session was not closed"


def _start_worker() -> int:
    worker = os.fork()
    if worker:
        return worker

    def on_term(number: int, frame: object) -> NoReturn:
        sys.exit(0)

    signal.signal(signal.SIGTERM, on_term)
    client = get_client()
    for _ in range(ROUNDS):
        with client.lock("/lock", timeout=10.0):
            data, _ = client.get("/sum")
            client.set("/sum", b"%d" % (int(data) + 1))
    client.create(f"/done/{os.getpid()}", ephemeral=True)
    _, change = client.exists_and_watch("/never")
    change.wait()
    raise AssertionError("nothing comes but SIGTERM")


def _status_of(child: int) -> int:
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
