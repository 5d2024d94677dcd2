"""Workload for a subtree with `reads=any`: clients read on any server that they reach, with or without a quorum.

A read may be stale. It must not be refused, must show a committed write, and must not go back on one connection.
"""

from contextlib import suppress

import trio

from coord.testing.sim.violation import Violation
from coord_protocol.errors import NoNode, NotReadOnly
from coord_protocol.policies import Policy, SubtreeConsistency
from tests.sim.programs.program import EXPECTED, Program
from tests.sim.programs.tally import create_subtree

PATH = "/a"
WRITE_SHARE = 0.3


async def stale_reads(program: Program) -> None:
    world, client = program.world, program.client
    await create_subtree(program, PATH, Policy(SubtreeConsistency.ANY))
    newest: dict[int, int] = {}  # zxid by connection
    while not world.is_stopping:
        await trio.sleep(world.think_time())
        with suppress(*EXPECTED, NoNode):  # a server without a quorum may not have the znode yet
            connection = client.session.connections
            if world.rng.random() < WRITE_SHARE:
                data = program.new_value().encode()
                stat = await client.set(PATH, data)
            else:
                try:
                    data, stat = await client.get(PATH)
                except NotReadOnly:
                    raise Violation("reads=any needs no quorum", f"a read of {program.name} was refused") from None
                if client.session.session_id < 0:
                    program.world.cluster.trace.mark("read without a quorum")
            world.values.on_read(program.name, PATH, stat, data)
            if connection != client.session.connections:
                continue
            lowest, highest = newest.get(connection, 0), world.frontier()
            if not lowest <= stat.mzxid <= highest:
                raise Violation(
                    "reads=any shows committed writes in order",
                    f"{program.name} saw zxid {stat.mzxid}, expected {lowest} to {highest}",
                )
            newest[connection] = stat.mzxid
