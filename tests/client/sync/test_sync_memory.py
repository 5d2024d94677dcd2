"""An error keeps none of the application's variables alive, even if the garbage collector never runs."""

import gc
import weakref
from collections.abc import Callable, Iterator
from contextlib import suppress

import pytest

import coord_client
from coord_client import Create, LockLost, NoNode, QuotaExceeded, SessionExpired, WaitTimeout
from coord_client.sync import Client, connect
from coord_protocol.requests import OpCode
from tests.client.backends import on_both_backends
from tests.client.inline_server import Action, InlineServer
from tests.client.opening import client_of
from tests.waiting import wait_until

pytestmark = pytest.mark.e2e


class Buffer:
    """A local variable of the application."""


buffers = weakref.WeakSet[Buffer]()


def new_buffer() -> Buffer:
    buffer = Buffer()
    buffers.add(buffer)
    return buffer


def fail(_: object) -> None:
    _buffer = new_buffer()
    raise ZeroDivisionError


@pytest.fixture(autouse=True)
def without_garbage_collector(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    caplog.set_level("CRITICAL", "coord_client")  # a captured record would keep its traceback
    buffers.clear()
    gc.disable()
    yield
    gc.enable()


@pytest.fixture
def client(coord_address: str) -> Iterator[Client]:
    with connect(coord_address) as client:
        yield client


def count_after_errors(error: type[Exception], action: Callable[[], object]) -> int:
    """Catch the error of an action several times, in a function with a buffer. Return the number of live buffers."""

    def handle() -> None:
        _buffer = new_buffer()
        with suppress(error):
            action()
            pytest.fail("the action has not failed")

    for _ in range(10):
        handle()
    return len(buffers)


def exceed_quota(client: Client) -> None:
    client.ensure_path("/full")
    client.put("/zookeeper/quota/full/zookeeper_limits", b"countHardLimit=1", make_parents=True)
    client.transaction(Create("/full/a"))


def lose_lock(client: Client) -> None:
    with client.lock("/lock") as held:
        client.delete(held.znode)
        held.wait_lost()


def call_after_loss(client: Client) -> None:
    with client.lock("/lock") as held:
        client.delete(held.znode)
        held.wait_lost()
        client.get("/")


def take_from_empty_queue(client: Client) -> None:
    with client.queue("/empty").take(timeout=0):
        pass


def fail_in_update(client: Client) -> None:
    with client.replicated("/records", int) as records:
        records.update(fail)


ACTIONS: dict[str, tuple[type[Exception], Callable[[Client], object]]] = {
    "call": (NoNode, lambda client: client.get("/missing")),
    "transaction": (QuotaExceeded, exceed_quota),
    "entry of a block": (WaitTimeout, take_from_empty_queue),
    "exit of a block": (LockLost, lose_lock),
    "cancelled call": (LockLost, call_after_loss),
    "leader": (ZeroDivisionError, lambda client: client.election("/leader").run(fail)),
    "update": (ZeroDivisionError, fail_in_update),
}


@pytest.mark.parametrize("name", ACTIONS)
def test_caught_error_frees_the_variables_of_its_callers(client: Client, name: str) -> None:
    error, action = ACTIONS[name]

    assert count_after_errors(error, lambda: action(client)) < 5, "the loop may still hold the latest error"


@on_both_backends
async def test_write_that_ends_with_its_session_frees_the_variables_of_its_callers() -> None:
    server = InlineServer()

    def expire_session(opcode: OpCode, _: object) -> Action:
        if opcode != OpCode.DELETE:
            return Action.SERVE
        server.unresumable.update(server.sessions)
        return Action.CUT_BEFORE

    async def handle(client: coord_client.Client) -> None:
        _buffer = new_buffer()
        with suppress(SessionExpired):
            await client.delete("/a")
            pytest.fail("the write has not failed")

    server.on_request = expire_session
    async with client_of(server) as client:
        for _ in range(10):
            await handle(client)

        assert len(buffers) < 5


def test_failed_job_frees_its_variables(client: Client) -> None:
    counts: list[int] = []

    def job(item: object) -> None:
        counts.append(len(buffers))
        fail(item)

    client.queue("/jobs").put_all([b""] * 5)
    with client.queue("/jobs").running(job):
        wait_until(lambda: len(counts) >= 5)

    assert max(counts) <= 1
