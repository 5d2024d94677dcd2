"""Programs that follow the changes of other clients. They enter each scope once, and rely on it through all faults."""

from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import TypeVar

import trio

from coord_client.recipes import Barrier, ConfigCache, Party, Service, ServiceRegistry, TreeCache
from coord_protocol.errors import NodeExists, NoNode, NotEmpty
from tests.sim.programs.program import Program, Znodes, children_of

T = TypeVar("T")


@asynccontextmanager
async def _newest(
    program: Program, scope: Callable[[], AbstractAsyncContextManager[AsyncIterator[T]]]
) -> AsyncIterator[deque[T]]:
    """Read a stream in the background. The result contains its newest item, if there was one."""
    newest: deque[T] = deque(maxlen=1)

    async def read() -> None:
        async for item in stream:
            newest.append(item)

    async with program.entered(scope) as stream, trio.open_nursery() as nursery:
        nursery.start_soon(read)
        yield newest
        nursery.cancel_scope.cancel()


def _unequal(known: object, actual: object) -> str:
    return "" if known == actual else f"it has {known}, the tree has {actual}"


async def tree_cache(program: Program) -> None:
    client, rng, root = program.client, program.world.rng, "/data/tree"

    async def step() -> None:
        path, value = root + rng.choice(("", "/a", "/a/b", "/c")), program.new_value().encode()
        with suppress(NoNode, NotEmpty):
            try:
                await client.create(path, value, make_parents=True)
            except NodeExists:
                await (client.delete(path) if rng.random() < 0.5 else client.set(path, value))

    def difference(znodes: Znodes) -> str:
        cached = {path: znode.data for path in cache if (znode := cache.get(path))}
        return _unequal(cached, {path: znode.data or b"" for path, znode in znodes.items() if path.startswith(root)})

    async with program.entered(lambda: TreeCache(client, root)) as cache:
        await program.repeat(step)
        await program.expect("a cache equals the tree", difference)


async def settings(program: Program) -> None:
    """Create, write and delete a znode, and follow it with a `ConfigCache`."""
    client, rng, path = program.client, program.world.rng, "/data/settings"

    async def step() -> None:
        value = program.new_value().encode()
        with suppress(NoNode):
            try:
                await client.create(path, value, make_parents=True)
            except NodeExists:
                await (client.delete(path) if rng.random() < 0.3 else client.set(path, value))

    def difference(znodes: Znodes) -> str:
        return _unequal(config.value, znodes[path].data if path in znodes else b"")

    async with program.entered(lambda: ConfigCache(client, path, default=b"")) as config:
        await program.repeat(step)
        await program.expect("a cache equals the tree", difference)


async def party(program: Program) -> None:
    group = Party(program.client, "/groups/party")

    async def step() -> None:
        async with group.join():
            await trio.sleep(program.world.think_time())

    def difference(znodes: Znodes) -> str:
        actual = sorted(name.decode() for name in children_of(znodes, "/groups/party").values())
        if actual.count(program.name) != 1:
            return f"the members are {actual}"
        return _unequal([sorted(member.name for member in view) for view in newest], [actual])

    async with program.entered(group.join), _newest(program, group.watch_members) as newest:
        await program.repeat(step)
        await program.expect("a member is in its party once, and knows the others", difference)


async def services(program: Program) -> None:
    registry = ServiceRegistry(program.client, "/groups/services")
    service = Service("mail", id=program.name, registered_ms=0)
    is_updated = True

    async def update() -> None:
        nonlocal is_updated
        is_updated = False
        await registration.update(program.new_value())
        is_updated = True

    def difference(znodes: Znodes) -> str:
        actual = children_of(znodes, "/groups/services/mail")
        known = [{one.id: one.to_json() for one in view} for view in newest]
        return _unequal(registration.service.to_json(), actual.get(program.name)) or _unequal(known, [actual])

    async with (
        program.entered(lambda: registry.register(service)) as registration,
        _newest(program, lambda: registry.watch("mail")) as newest,
    ):
        await program.repeat(update)
        if not is_updated:
            await program.retry(update)
        await program.expect("a service is registered, and knows the others", difference)


async def barrier(program: Program) -> None:
    gate = Barrier(program.client, "/barriers/single")

    async def step() -> None:
        await gate.create()
        await trio.sleep(program.world.think_time())
        await gate.remove()

    if program.host.number % 2:
        await program.repeat(gate.wait)
    else:
        await program.repeat(step)
        await program.retry(gate.remove)
