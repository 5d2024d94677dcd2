"""A subtree with each kind of lasting data, and the checks that this data continues to work.

The frozen files contain the result of `write` in earlier versions. So the checks also fail if the client can no longer
use the znodes that the recipes of these versions have written.
"""

from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

import pytest
import trio

from coord.admin import Admin
from coord_client import ACL, Client, Create, Delete, InvalidRecord
from coord_protocol.records import Permission
from tests.cli.commands import Shell

IN_SNAPSHOT: Final = "/in-snapshot"
IN_LOG: Final = "/in-log"

YEAR: Final = 365 * 24 * 3600
DECADES: Final = 30 * YEAR
"""Seconds for limits that are measured by the wall clock, which continues while the data is frozen."""

LOCAL_ACL: Final = (ACL(Permission.ALL, "ip", "127.0.0.1"),)

POLICIES: Final = {
    "chain": "kind=chain",
    "linearizable": "reads=linearizable",
    "visits": "kind=crdt type=counter",
    "tags": "kind=crdt type=set",
}


@dataclass
class Account:
    balance: int = 0


@dataclass
class AccountWithoutBalance:
    name: str = ""


async def coord(servers: str, *arguments: object) -> bytes:
    """Run a command that must succeed, and return its output."""
    ended = await trio.to_thread.run_sync(partial(Shell(servers).coord, *map(str, arguments)))
    assert ended.code == 0, ended.stderr
    return ended.stdout


async def write(client: Client, root: str) -> None:
    await _write_znodes(client, root)
    await _write_recipes(client, root)
    for name, policy in POLICIES.items():
        await client.ensure_path(f"{root}/{name}")
        await Admin(client).set_policy(f"{root}/{name}", policy)
    await client.put(f"{root}/chain/value", b"chained")
    await client.crdt.counter(f"{root}/visits/total").add(7)
    await client.crdt.grow_only_set(f"{root}/tags/all").add("red")


async def _write_znodes(client: Client, root: str) -> None:
    await client.create(f"{root}/config", b"first", make_parents=True)
    await client.set(f"{root}/config", b"second")
    await client.set_acl(f"{root}/config", LOCAL_ACL)
    await client.create(f"{root}/deleted", b"lost")
    await client.transaction(Delete(f"{root}/deleted"), Create(f"{root}/größe", bytes(range(256))))
    await client.create(f"{root}/numbered/", sequence=True, make_parents=True)
    await client.create(f"{root}/container", container=True)
    await client.create(f"{root}/container/child")
    await client.create(f"{root}/expiring", ttl=YEAR)
    await client.create(f"{root}/deleted", ttl=YEAR)  # the history keeps its TTL
    await client.delete(f"{root}/deleted")
    lease = client.lock(f"{root}/reserved").lease(root)
    await lease.acquire(ttl=YEAR)
    await lease.create(f"{root}/leased")


async def _write_recipes(client: Client, root: str) -> None:
    async with client.lock(f"{root}/lock", name="ann") as held:
        await client.put(f"{root}/token", b"%d" % held.token)
    queue = client.queue(f"{root}/queue", max_attempts=1)
    await queue.put_all([b"dead", b"usual"])
    with suppress(KeyError):
        async with queue.take():
            raise KeyError("bug")
    await queue.put(b"urgent", priority=1)
    await client.queue(f"{root}/marked", Account).put_all([Account(), Account(1)])
    await client.counter(f"{root}/counter").add(5)
    async with client.replicated(f"{root}/accounts", Account) as accounts:
        await accounts.update(lambda draft: draft.update(ann=Account(100)))
    async with client.once_per(f"{root}/job", DECADES) as run:
        assert run


async def check_data(client: Client, root: str) -> None:
    """Check what a data directory, a backup and an export all keep."""
    assert (await client.get(f"{root}/config")).data == b"second"
    assert (await client.get_acl(f"{root}/config"))[0] == LOCAL_ACL
    assert (await client.get(f"{root}/größe")).data == bytes(range(256))
    assert await client.exists(f"{root}/deleted") is None
    assert await client.create(f"{root}/numbered/", sequence=True) >= f"{root}/numbered/0000000001"
    assert await client.get_children(f"{root}/container") == ["child"]
    await _check_recipes(client, root)


async def _check_recipes(client: Client, root: str) -> None:
    queue = client.queue(f"{root}/queue")
    for source, value in (queue, b"urgent"), (queue, b"usual"), (queue.dead_letters, b"dead"):
        async with source.take(timeout=10) as item:
            assert item.value == value
    counter = client.counter(f"{root}/counter")
    await counter.add(1)
    assert await counter.value() == 6
    async with client.replicated(f"{root}/accounts", Account) as accounts:
        await accounts.update(lambda draft: draft.update(bob=Account(draft["ann"].balance + 1)))
        assert dict(accounts) == {"ann": Account(100), "bob": Account(101)}
    async with client.once_per(f"{root}/job", DECADES) as run:
        assert run is None
    if await client.exists(f"{root}/marked"):  # from feature level 3 on
        await _check_marks(client, f"{root}/marked")


async def _check_marks(client: Client, path: str) -> None:
    """Only the first item has the default of the field that the worker lacks."""
    queue = client.queue(path, AccountWithoutBalance)
    async with queue.take(timeout=10) as item:
        assert item.value == AccountWithoutBalance()
    async with queue.take(timeout=10) as item:
        with pytest.raises(InvalidRecord):
            _ = item.value


async def check_policies(client: Client, root: str) -> None:
    for name, policy in POLICIES.items():
        assert str(await Admin(client).get_policy(f"{root}/{name}")) == policy
    assert (await client.get(f"{root}/chain/value")).data == b"chained"
    assert await client.crdt.counter(f"{root}/visits/total").add(1) == 8
    assert await client.crdt.grow_only_set(f"{root}/tags/all").elements() == {"red"}


async def check_tokens(client: Client, root: str) -> None:
    async with client.lock(f"{root}/lock", timeout=10) as held:
        assert held.token > int((await client.get(f"{root}/token")).data)


async def check_leases(client: Client, root: str) -> None:
    await client.lock(f"{root}/reserved").lease(root).renew(ttl=60)
    assert {"leased", "expiring"} <= set(await client.get_children(root))


async def check_restored_leases(client: Client, root: str) -> None:
    """The frozen lease ends by the wall clock, so only its owner is sure to get the lock."""
    token = await client.lock(f"{root}/reserved", timeout=0).lease(root).acquire(ttl=60)
    assert token > int((await client.get(f"{root}/token")).data)


async def check_history(client: Client, root: str) -> None:
    created = (await client.get(f"{root}/config")).stat.czxid
    assert (await Admin(client).history.read(f"{root}/config", at=created))[f"{root}/config"].data == b"first"
    assert [tenure.name for tenure in (await Admin(client).history.holders(f"{root}/lock")).items] == ["ann"]
