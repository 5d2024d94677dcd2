"""Random faults, for scenarios that must succeed in spite of them."""

import random
from typing import Final

import anyio

from coord_protocol.requests import OpCode
from tests.client.inline_server import Action, InlineServer, Once

OF_LOCKS: Final = (
    OpCode.CONTEND,
    OpCode.MULTI,
    OpCode.DELETE,
    OpCode.LOCK_STATUS,
    OpCode.GET_DATA,
    OpCode.RECALL,
    OpCode.PING,
)


async def trouble(server: InlineServer, rng: random.Random) -> None:
    """Cause partitions of clients "a" to "d", broken connections and lost replies for two minutes."""
    for _ in range(60):
        await anyio.sleep(rng.random() * 4)
        match rng.randrange(4):
            case 0:
                server.partitioned.add(rng.choice("abcd"))
            case 1:
                server.heal()
            case 2:
                server.on_request = Once(rng.choice([Action.CUT_BEFORE, Action.CUT_AFTER]), rng.choice(OF_LOCKS))
            case 3:
                server.cut_all()
    server.heal()
