"""Tests that errors reach the caller unchanged, and that unreadable data is not reported as missing."""

import copy
import inspect
import pickle

import anyio
import pytest

from coord.server.storage import errors as storage_errors
from coord_client import OPEN_ACL_UNSAFE
from coord_protocol import errors
from coord_protocol.errors import InvalidRecord, NoAuth
from coord_protocol.requests import OpCode
from tests.client.backends import on_both_backends
from tests.client.inline_server import UNREADABLE, Action, InlineServer
from tests.client.opening import client_of
from tests.client.records import KEY, Total, add, amount_in


def test_each_error_survives_pickle_and_copy() -> None:
    found: list[Exception] = [storage_errors.DirectoryInUse("/data", 7)]
    for _, kind in inspect.getmembers(errors, inspect.isclass):
        if issubclass(kind, Exception):
            count = len(inspect.getfullargspec(kind.__init__).args) - 1
            found.append(kind(*["text"] * max(count, 1)))
    for error in found:
        error.add_note("an attribute that is set later")
        for twin in (pickle.loads(pickle.dumps(error)), copy.copy(error), copy.deepcopy(error)):
            assert (type(twin), str(twin), vars(twin)) == (type(error), str(error), vars(error))


@on_both_backends
async def test_configuration_reports_a_missing_permission_until_it_returns() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        await client.create("/app/key", b"1", make_parents=True)
        async with client.config("/app/key", default=b"default") as config:

            def hide_before_read(opcode: OpCode, _: object) -> Action:
                """The server sends no events for an unreadable znode, so the ACL changes after the event."""
                if opcode == OpCode.GET_DATA:
                    server.on_request = serve
                    server.set_acl("/app/key", UNREADABLE)
                return Action.SERVE

            serve, server.on_request = server.on_request, hide_before_read
            await client.set("/app/key", b"2")
            await anyio.sleep(1)
            assert (config.value, config.is_live) == (b"1", False)
            assert config.refused is not None
            assert isinstance(config.refused.error, NoAuth)

            server.set_acl("/app/key", OPEN_ACL_UNSAFE)
            await anyio.sleep(10)
            assert (config.value, config.is_live, bool(config.refused)) == (b"2", True, False)


@on_both_backends
async def test_replicas_report_a_missing_permission_until_it_returns() -> None:
    server = InlineServer()
    async with client_of(server) as client:
        await client.create(f"/app/{KEY}", b'{"amount":1}', make_parents=True)
        async with client.replicated("/app", Total) as total:
            server.set_acl(f"/app/{KEY}", UNREADABLE)
            await client.set(f"/app/{KEY}", b'{"amount":2}')
            await anyio.sleep(1)
            with pytest.raises(NoAuth):
                amount_in(total)
            with pytest.raises(NoAuth):
                await total.update(add(1))

            server.set_acl(f"/app/{KEY}", OPEN_ACL_UNSAFE)
            await anyio.sleep(10)
            assert amount_in(total) == 2


@on_both_backends
async def test_invalid_data_is_reported() -> None:
    async with client_of(InlineServer()) as client:
        await client.create("/app/key", b"{", make_parents=True)
        await client.create(f"/app/{KEY}", b"{")
        async with client.replicated("/app", Total) as totals:
            assert totals.get("other") is None
            with pytest.raises(InvalidRecord, match="/app/key"):
                totals.get("key")
            with pytest.raises(InvalidRecord, match=f"/app/{KEY}"):
                amount_in(totals)
