"""Tests that an exception from a time limit or a signal handler leaves no grant held, wherever the exception comes."""

import ctypes
import gc
import itertools
import signal
import sys
import threading
import time
import weakref
from _thread import interrupt_main
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from types import FrameType
from typing import Any

import anyio
import pytest

from coord import EmbeddedServer
from coord_client import sync
from coord_client.sync._process import get_portal
from tests.waiting import wait_until

pytestmark = [pytest.mark.ci, pytest.mark.e2e]

WAIT_TIMEOUT = 5.0
MAX_POINTS = 1000


class TimeIsUp(BaseException):
    pass


@pytest.fixture
def client(coord_server: EmbeddedServer) -> Iterator[sync.Client]:
    with sync.connect(coord_server.address) as client:
        yield client
    gc.collect()  # scopes that were never entered must warn in their own test


@contextmanager
def interrupted_at(point: int, *, spared: str = "") -> Iterator[list[str]]:
    """Raise `TimeIsUp` at one of the points where Python runs signal handlers, and swallow it. Yields its place.

    These points are the start of a function, unless it is named `spared`, and the return of a function in C.
    Finalizers are spared too, because Python ignores their exceptions. It also ignores an exception in the callback of
    a weak reference, which runs in whichever thread drops the last reference. The action then runs to its end.
    """
    numbers, places, ours = itertools.count(), [], ("__exit__", "interrupted_at")

    def profile(frame: FrameType, event: str, argument: object) -> None:
        code = frame.f_code
        if code.co_name == "__del__" or (code.co_name in ours and "coord_client" not in code.co_filename):
            return
        if (event == "c_return" or (event == "call" and code.co_name != spared)) and next(numbers) == point:
            places.append(f"{event} in {code.co_qualname}, line {frame.f_lineno}")
            raise TimeIsUp

    def on_ignored(ignored: sys.UnraisableHookArgs) -> None:
        if ignored.exc_type is not TimeIsUp:
            report(ignored)

    report, sys.unraisablehook = sys.unraisablehook, on_ignored
    gc.disable()  # an exception in a finalizer would not reach the action
    with suppress(TimeIsUp):
        sys.setprofile(profile)
        try:
            yield places
        finally:
            sys.setprofile(None)
            gc.enable()
            sys.unraisablehook = report


def test_interruption_of_a_weak_reference_callback_is_ignored() -> None:
    """`threading` has such a callback for each thread. Another thread decides when the last reference is dropped."""
    only = [threading.Event()]
    members = weakref.WeakSet(only)

    with interrupted_at(0) as places:
        del only[0]

    assert "_remove" in places[0]
    assert not list(members)


def try_each_point(action: Callable[[], object], is_free: Callable[[], bool], *, spared: str = "") -> None:
    """Interrupt `action` at its first point, then at its second, and so on. Each time, it must leave nothing held."""
    for point in range(MAX_POINTS):
        with interrupted_at(point, spared=spared) as places:
            action()
        wait_until(is_free, f"nothing is held after {places}", timeout=WAIT_TIMEOUT, pause=0.001)
        if not places:
            assert point > 20, "the profile function has not seen the client's code"
            return
    pytest.fail("the action has too many points")


LOCKABLES: dict[str, Callable[[sync.Client], Any]] = {
    "lock": lambda client: client.lock("/grant"),
    "permit": lambda client: client.lock("/grant", permits=2),
}


def has_no_ephemerals(client: sync.Client) -> bool:
    return not any(each.znodes for each in client.leases.list())


@pytest.mark.parametrize("kind", LOCKABLES)
def test_interrupted_acquire_or_release_holds_nothing(kind: str, client: sync.Client) -> None:
    """The first instruction of `release` is spared, because no code can protect it."""
    lock = LOCKABLES[kind](client)

    def job() -> None:
        held = lock.acquire(timeout=WAIT_TIMEOUT)
        lock.release(held)

    try_each_point(job, lambda: has_no_ephemerals(client), spared="release")


def test_interrupted_release_holds_nothing(client: sync.Client) -> None:
    election = client.election("/grant")

    try_each_point(lambda: election.acquire().release(), lambda: has_no_ephemerals(client), spared="release")


def enter_and_leave(scope: AbstractContextManager[object]) -> None:
    with scope:
        pass


@pytest.mark.parametrize("kind", LOCKABLES)
def test_interrupted_with_holds_nothing_and_its_thread_can_write(kind: str, client: sync.Client) -> None:
    lock = LOCKABLES[kind](client)

    try_each_point(lambda: enter_and_leave(lock), lambda: bool(client.set("/", b"")) and has_no_ephemerals(client))


@pytest.mark.filterwarnings("ignore:.*never entered")
def test_interrupted_take_over_leaves_the_lock_free_or_with_its_lease(client: sync.Client) -> None:
    lease = client.lock("/lock", timeout=WAIT_TIMEOUT).lease("ann")
    scopes: list[AbstractContextManager[object]] = []

    def prepare() -> bool:
        if any(holder.remaining is None for holder in client.lock("/lock").holders()):
            return False
        lease.acquire(ttl=60)
        scopes[:] = [lease.take_over()]
        return True

    prepare()
    try_each_point(lambda: enter_and_leave(scopes[0]), prepare)


@pytest.mark.filterwarnings("ignore:.*never entered")
def test_interrupted_take_returns_its_item_unless_the_body_has_run(client: sync.Client) -> None:
    queue = client.queue("/jobs", max_attempts=None, retry_delay=0)
    takes: list[AbstractContextManager[object]] = []
    finished: list[bool] = []

    def job() -> None:
        with takes[0]:
            finished[:] = [True]

    def is_free() -> bool:
        if not has_no_ephemerals(client):
            return False
        if not queue.size():
            assert finished, "an item was consumed before its job has run"
            queue.put(b"job")
        takes[:], finished[:] = [queue.take(timeout=WAIT_TIMEOUT)], []
        return True

    queue.put(b"job")
    is_free()
    try_each_point(job, is_free)


def test_interrupted_exit_of_a_client_closes_its_session(client: sync.Client, coord_server: EmbeddedServer) -> None:
    others: list[sync.Client] = []
    entered: list[bool] = []

    def job() -> None:
        with others[0]:
            entered[:] = [True]

    def is_free() -> bool:
        if entered and not has_no_ephemerals(client):
            return False
        if entered or not others:
            others[:], entered[:] = [sync.connect(coord_server.address)], []
            others[0].lock("/grant").acquire()
        return True

    is_free()
    try_each_point(job, is_free)
    others[0].close()


def test_time_limit_during_the_last_operation_of_a_body_releases_the_lock(client: sync.Client) -> None:
    """Python runs no signal handler during an operator, so the exception comes at the start of `__exit__`."""

    def on_alarm(number: int, frame: object) -> None:
        raise TimeIsUp

    previous, base = signal.signal(signal.SIGVTALRM, on_alarm), b"x" * 50_000_000
    try:
        with pytest.raises(TimeIsUp), client.lock("/grant"):  # noqa: PT012
            signal.setitimer(signal.ITIMER_VIRTUAL, 0.001)
            _ = b"xxy" in base
    finally:
        signal.signal(signal.SIGVTALRM, previous)

    with client.lock("/grant", timeout=WAIT_TIMEOUT):
        client.create("/written")


def test_call_that_succeeds_after_its_thread_has_left_is_undone() -> None:
    """A second exception makes a thread leave at once, before its call has cleaned up."""

    async def acquire() -> str:
        with anyio.CancelScope(shield=True):
            await anyio.sleep(0.01)
        return "grant"

    portal = get_portal()
    call, undone = portal.new_call(acquire), list[str]()

    portal.post(call.begin)
    portal.post(lambda: call.undo(undone.append))

    assert wait_until(lambda: undone, timeout=WAIT_TIMEOUT) == ["grant"]


def test_exception_from_another_thread_ends_a_wait(client: sync.Client) -> None:
    """Dramatiq enforces its time limits in this way."""

    def job() -> None:
        with suppress(TimeIsUp):
            client.lock("/grant").acquire()

    thread = threading.Thread(target=job, daemon=True)
    with client.lock("/grant"):
        thread.start()
        wait_until(lambda: len(client.get_children("/grant")) == 2)

        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident or 0), ctypes.py_object(TimeIsUp))

        thread.join(WAIT_TIMEOUT)
        assert not thread.is_alive()
        assert len(client.get_children("/grant")) == 1


def test_ctrl_c_ends_a_wait_without_waking_the_thread(client: sync.Client) -> None:
    """`interrupt_main` acts like Ctrl-C on Windows: it marks the signal, and interrupts no system call."""
    _, change = client.exists_and_watch("/never")
    previous, began = signal.signal(signal.SIGINT, signal.default_int_handler), time.monotonic()
    threading.Timer(0.05, interrupt_main).start()
    try:
        with pytest.raises(KeyboardInterrupt):
            change.wait(timeout=WAIT_TIMEOUT)
    finally:
        signal.signal(signal.SIGINT, previous)

    assert time.monotonic() - began < WAIT_TIMEOUT / 2
