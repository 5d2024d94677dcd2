"""No exception in a function of the application ends or blocks the thread that all clients share."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass
from threading import Thread
from typing import Any

import pytest

from coord_client.recipes.codec import JSON, Codec
from coord_client.sync import Client, connect
from coord_client.sync.recipes import ConfigCache, KeyValueMap, TreeCache
from tests.waiting import wait_until

pytestmark = pytest.mark.e2e

WAIT_TIMEOUT = 30.0
KINDS = [SystemExit, KeyboardInterrupt, asyncio.CancelledError, GeneratorExit, StopIteration]

Fail = Callable[..., Any]


@dataclass
class Total:
    value: int = 0

    def apply(self, amount: int) -> None:
        self.value += amount


def in_initial(client: Client, fail: Fail) -> None:
    with client.replicated("/total", fail):
        pass


def in_query(client: Client, fail: Fail) -> None:
    with client.replicated("/total", Total) as total:
        total.query(fail)


def in_apply(client: Client, fail: Fail) -> None:
    class Failing(Total):
        def apply(self, amount: int) -> None:
            fail()

    with client.replicated("/total", Failing) as total:
        total.submit(1)


def in_command_codec(client: Client, fail: Fail) -> None:
    with (
        client.replicated("/total", Total, commands=JSON) as writer,
        client.replicated("/total", Total, commands=Codec(fail, fail)) as reader,
    ):
        writer.submit(1)
        reader.sync()


def in_snapshot_encoder(client: Client, fail: Fail) -> None:
    codec = Codec[Total](lambda state: fail() if state.value else b"", lambda _: Total())
    with client.replicated("/total", Total, snapshots=codec) as total:
        total.submit(1)
        total.snapshot()


def in_snapshot_decoder(client: Client, fail: Fail) -> None:
    codec = Codec[Total](lambda state: bytes(state.value), lambda data: fail() if data else Total())
    with client.replicated("/total", Total, snapshots=codec) as total:
        total.submit(1)
        total.snapshot()


def in_first_parse(client: Client, fail: Fail) -> None:
    with ConfigCache(client, client.create("/config"), parse=fail):
        pass


def in_dial(client: Client, fail: Fail) -> None:
    connect("127.0.0.1:1", dial=fail, connect_timeout=3600)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("program", [value for name, value in globals().items() if name.startswith("in_")])
def test_caller_gets_an_error_and_other_clients_continue(
    program: Callable[[Client, Fail], None], kind: type[BaseException], coord_address: str
) -> None:
    calls: list[object] = []
    outcome: Future[None] = Future()

    def fail(*arguments: object) -> None:
        calls.append(arguments)
        raise kind

    def run() -> None:
        try:
            with connect(coord_address) as client:
                program(client, fail)
            outcome.set_result(None)
        except BaseException as error:
            outcome.set_exception(error)

    with connect(coord_address) as other, other.lock("/lock"):
        Thread(target=run, daemon=True).start()

        assert outcome.exception(WAIT_TIMEOUT) is not None
        assert calls
        other.create("/still-works")


@pytest.mark.parametrize("kind", KINDS)
def test_caches_and_watches_continue(
    kind: type[BaseException], coord_address: str, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(argument: object) -> Any:
        raise kind

    with (
        connect(coord_address) as client,
        ConfigCache(client, "/map/key", parse=fail, default=0) as config,
        KeyValueMap(client, "/map", codec=Codec(fail, fail)) as mapping,
        TreeCache(client, "/map", on_change=fail) as tree,
    ):
        client.exists_and_watch("/map/key")[1].add_callback(fail)
        client.create("/map/key", make_parents=True)

        wait_until(lambda: bool(config.refused and mapping.refused and tree.get("/map/key")))
        assert any(record.exc_info for record in caplog.records)
