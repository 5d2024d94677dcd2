"""Mistakes in the use of the client raise an error that names the remedy."""

from collections.abc import Callable
from typing import Any

import pytest

from coord_client import BadArguments, LocalProtocolError
from coord_client.recipes import ConfigCache, KeyValueMap, TreeCache
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of

READS: dict[Callable[[Any], Any], list[Callable[[Any], object]]] = {
    lambda client: TreeCache(client, "/app"): [
        *(list, len, lambda cache: "/app" in cache, lambda cache: cache.unreadable),
        *(lambda cache: cache.get("/app"), lambda cache: cache.children("/app")),
    ],
    lambda client: ConfigCache(client, "/app/a", default=b""): [
        *(lambda config: config.value, lambda config: config.stat),
        *(lambda config: config.version, lambda config: config.refused),
    ],
    lambda client: KeyValueMap(client, "/app"): [
        *(list, len, dict, KeyValueMap.values, KeyValueMap.items, lambda entries: entries.refused),
        *(lambda entries: entries["a"], lambda entries: entries.get("a"), lambda entries: "a" in entries),
    ],
}


async def test_cache_refuses_reads_before_and_after_its_scope() -> None:
    async with client_of(InlineServer()) as client:
        await client.create("/app/a", b"1", make_parents=True)
        for make, reads in READS.items():
            cache = make(client)
            for _ in ("before the first entry", "after the exit"):
                for read in reads:
                    with pytest.raises(LocalProtocolError, match="enter it with `async with`"):
                        read(cache)
                with pytest.raises(LocalProtocolError, match="enter it with `async with`"):
                    await cache.changes().__aenter__()
                async with cache:
                    for read in reads:
                        read(cache)


async def test_cache_refuses_a_relative_path() -> None:
    async with client_of(InlineServer()) as client, TreeCache(client, "/app") as cache:
        with pytest.raises(BadArguments):
            cache.get("limits")
