"""Programs that follow the changes of other clients. They enter each scope once, and rely on it through all faults."""

from contextlib import suppress

import trio

from coord_protocol.errors import NodeExists, NoNode
from tests.sim.programs.program import Program, Znodes, children_of


def _unequal(known: object, actual: object) -> str:
    return "" if known == actual else f"it has {known}, the tree has {actual}"


async def settings(program: Program) -> None:
    """Create, write and delete a znode, and follow it with `Client.config`."""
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

    async with program.entered(lambda: client.config(path, default=b"")) as config:
        await program.repeat(step)
        await program.expect("a cache equals the tree", difference)


async def services(program: Program) -> None:
    """Keep a record registered and change it, and register a second record again and again."""
    client, path = program.client, "/groups/servers"
    written, is_confirmed = program.new_value().encode(), True

    async def update() -> None:
        nonlocal written, is_confirmed
        written, is_confirmed = program.new_value().encode(), False
        await servers.set(program.name, written)
        is_confirmed = True

    async def step() -> None:
        async with servers.register(f"{program.name}-guest", b""):
            await update()
            await trio.sleep(program.world.think_time())

    def difference(znodes: Znodes) -> str:
        actual = children_of(znodes, path)
        own = {key: data for key, data in actual.items() if key in (program.name, f"{program.name}-guest")}
        return _unequal({program.name: written}, own) or _unequal(dict(servers), actual)

    async with (
        program.entered(lambda: client.replicated(path)) as servers,
        program.entered(lambda: servers.register(program.name, written)),
    ):
        await program.repeat(step)
        if not is_confirmed:  # only then, because an update would also repair a record that was not registered again
            await program.retry(update)
        await program.expect("a record is registered, and its replica has the others", difference)


async def barrier(program: Program) -> None:
    """Close and open a barrier, or wait until it is open."""

    async def step() -> None:
        await gates.set("migration", b"")
        await trio.sleep(program.world.think_time())
        await gates.delete("migration")

    async with program.entered(lambda: program.client.replicated("/groups/barriers")) as gates:
        if program.host.number % 2:
            await program.repeat(lambda: gates.wait(lambda now: "migration" not in now))
        else:
            await program.repeat(step)
            await program.retry(lambda: gates.delete("migration"))
