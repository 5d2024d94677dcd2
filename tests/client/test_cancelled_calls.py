"""A call that starts in a cancelled block raises the cancellation, and sends nothing."""

from collections.abc import Callable
from typing import Any

import anyio
import pytest

from coord_client import Create, sync
from tests.client.backends import on_both_backends
from tests.client.inline_server import InlineServer
from tests.client.opening import client_of

Call = Callable[[Any, Any], Any]
"""Takes a client and a replicated mapping, of either API."""

WRITES: dict[str, Call] = {
    "create": lambda client, _: client.create("/data/new"),
    "set": lambda client, _: client.set("/data/old", b"changed"),
    "delete": lambda client, _: client.delete("/data/old"),
    "transaction": lambda client, _: client.transaction(Create("/data/new")),
    "counter": lambda client, _: client.counter("/data/counter").add(1),
    "queue": lambda client, _: client.queue("/data/jobs").put_all([b"a", b"b"]),
    "lock": lambda client, _: client.lock("/data/lock").acquire(),
    "replicated": lambda _, records: records.set("key", 1),
}
CALLS: dict[str, Call] = {
    **WRITES,
    "read": lambda client, _: client.get_and_watch("/data/old"),
    "lease": lambda client, _: client.lock("/data/lock").lease("ann").acquire(60),
    "take-over": lambda client, _: client.lock("/data/lock").lease("ann").take_over().__aenter__(),
    "registration": lambda _, records: records.register("key", 1).__aenter__(),
}


@pytest.mark.parametrize("backend", ["trio", "asyncio"])
@pytest.mark.parametrize("name", CALLS)
def test_cancelled_task_sends_no_request(name: str, backend: str) -> None:
    async def main() -> None:
        server = InlineServer()
        async with client_of(server) as client, client.replicated("/data/records", int) as records:
            await client.ensure_path("/data/old")
            async with client.lock("/lock", grace_period=0) as held:
                await anyio.sleep(0.1)
                server.seen.clear()
                held.release()
                try:
                    await CALLS[name](client, records)
                finally:
                    with anyio.CancelScope(shield=True):
                        await anyio.sleep(0.1)
                    assert server.seen == []

    on_both_backends(main)(backend)


@pytest.mark.e2e
def test_write_that_raises_scope_ended_is_not_applied(coord_address: str) -> None:
    with sync.connect(coord_address) as client, client.replicated("/data/records", int) as records:
        client.ensure_path("/data/old")
        for name, write in WRITES.items():
            with client.lock("/lock", grace_period=0) as held, client.watch("/data", recursive=True) as changes:
                held.release()

                with pytest.raises(sync.ScopeEnded):
                    write(client, records)
                client.set("/data", b"written by the cleanup")

                assert [event.path for event in next(changes).events] == ["/data"], name
