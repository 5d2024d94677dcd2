"""The class of an application's error makes no difference. `grants/test_block_rules.py` has the same for blocks."""

import os
import signal
from dataclasses import dataclass

import anyio
import pytest

from coord_client import InvalidRecord, stop_on_signals
from coord_client._runtime.misuse import checked_scope
from tests.client.backends import on_both_backends
from tests.client.inline_server import InlineServer
from tests.client.odd_errors import ODD_ERRORS, Frozen
from tests.client.opening import client_of, open_sync_client
from tests.waiting import wait_until

pytestmark = pytest.mark.parametrize("kind", [*ODD_ERRORS, Frozen])

RECIPES = {
    "election": lambda client: client.election("/leader"),
    "partitions": lambda client: client.partitions("/group", [1]),
    "queue": lambda client: client.queue("/queue"),
}


def list_logged(caplog):
    return [record.exc_info[0] for record in caplog.records if record.exc_info]


@on_both_backends
async def test_error_passes_run_and_connect(kind):
    async def fail(_):
        raise kind

    with pytest.raises(kind):
        async with checked_scope("connect", client_of(InlineServer())) as client:
            await client.election("/leader").run(fail)


@on_both_backends
async def test_error_of_background_work_is_logged(kind, caplog):
    async def fail(_):
        raise kind

    async with client_of(InlineServer()) as client:
        await client.queue("/queue").put(b"")
        for recipe in RECIPES.values():
            caplog.clear()
            async with recipe(client).running(fail):
                await anyio.sleep(0.1)

            assert set(list_logged(caplog)) == {kind}


def test_error_of_a_job_in_a_thread_is_logged(kind, caplog):
    def fail(_):
        raise kind

    with open_sync_client("a", dial=InlineServer().dial) as client:
        client.queue("/queue").put(b"")
        with client.queue("/queue").running(fail):
            wait_until(lambda: list_logged(caplog))

    assert list_logged(caplog)[0] is kind


@on_both_backends
async def test_error_of_a_parser_or_of_a_record_class_keeps_the_client_open(kind):
    @dataclass
    class Limits:
        mails: int

        def __post_init__(self):
            if self.mails < 0:
                raise kind

    async with client_of(InlineServer()) as client:
        await client.create("/plain", b"1")
        await client.create("/typed", b'{"mails": 1}')
        async with (
            client.config("/plain", parse=lambda data: Limits(int(data))) as plain,
            client.config("/typed", Limits) as typed,
        ):
            await client.set("/plain", b"-1")
            await client.set("/typed", b'{"mails": -1}')
            await anyio.sleep(1)

            assert (plain.value, type(plain.refused.error)) == (Limits(1), kind)
            assert (typed.value, type(typed.refused.error)) == (Limits(1), InvalidRecord)


@on_both_backends
async def test_shutdown_raises_an_uncaught_error_and_logs_a_caught_one(kind, caplog):
    async def program():
        try:
            raise kind
        finally:
            os.kill(os.getpid(), signal.SIGTERM)
            await anyio.sleep(600)

    async with client_of(InlineServer()) as client, stop_on_signals(client):
        try:  # noqa: SIM105
            await program()
        except kind:
            pass
    assert list_logged(caplog) == [kind]

    if kind is not Frozen:  # `stop_on_signals` is made of `contextlib`'s decorators
        with pytest.raises(kind):
            async with client_of(InlineServer()) as client, stop_on_signals(client):
                await program()
