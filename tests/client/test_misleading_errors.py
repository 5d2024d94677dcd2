"""Tests that errors reach the caller unchanged, and that unreadable data is not reported as missing."""

import copy
import inspect
import pickle

import anyio
import pytest

from coord.storage import errors as storage_errors
from coord_client.recipes import ConfigCache, KeyValueMap, ServiceRegistry, TreeCache
from coord_client.recipes.key_value_map import JSON
from coord_protocol import errors
from coord_protocol.errors import MarshallingError, NoAuth
from tests.client.backends import on_both_backends
from tests.client.keeper import Keeper
from tests.client.opening import client_of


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
async def test_caches_report_a_missing_permission_until_it_returns() -> None:
    keeper = Keeper()
    async with client_of(keeper) as client:
        await client.create("/app/key", b"1", make_parents=True)
        async with (
            TreeCache(client, "/app") as tree,
            ConfigCache(client, "/app/key", default=b"default") as config,
            KeyValueMap(client, "/app") as entries,
        ):
            keeper.hidden.add("/app/key")
            await client.set("/app/key", b"2")
            await anyio.sleep(1)
            assert (config.value, tree.unreadable, list(entries.refused)) == (b"1", ["/app/key"], ["key"])
            assert config.refused is not None
            assert isinstance(config.refused.error, NoAuth)
            with pytest.raises(NoAuth):
                tree.get("/app/key/below")
            with pytest.raises(NoAuth):
                entries.get("key")
            async with ServiceRegistry(client, "/").watch("app") as lists:
                with pytest.raises(NoAuth):
                    await anext(lists)

            keeper.hidden.clear()
            await anyio.sleep(10)
            assert (config.value, tree.unreadable, entries["key"]) == (b"2", [], b"2")


@on_both_backends
async def test_invalid_data_is_reported() -> None:
    async with client_of(Keeper()) as client:
        await client.create("/app/key", b"{", make_parents=True)
        assert await ServiceRegistry(client, "/").refused("app") == {"key": b"{"}
        async with KeyValueMap(client, "/app", codec=JSON) as entries:
            assert entries.get("other") is None
            with pytest.raises(MarshallingError, match="/app/key"):
                entries.get("key")
