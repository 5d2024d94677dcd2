"""The stored cursors of the streams that have a name (`Replicated.follow`).

/bank/consumers/NAME    data: position and offset of the first command that the consumer NAME has not handled
"""

from contextlib import suppress
from typing import NamedTuple

from coord_client._operations.base_client import BaseClient
from coord_protocol.errors import MarshallingError, NoNode
from coord_protocol.paths import join


class Cursor(NamedTuple):
    """The place of a command: the position of its entry, and the number of commands before it in that entry."""

    position: int
    offset: int

    def encode(self) -> bytes:
        return b"%d %d" % self


def consumer_path(path: str, name: str) -> str:
    return f"{join(path, 'consumers')}/{name}"


async def read_cursor(client: BaseClient, znode: str) -> Cursor:
    """Return the cursor in a consumer's znode. Raises `NoNode`, `MarshallingError`."""
    match (await client.get(znode)).data.split():
        case [position, offset] if position.isdigit() and offset.isdigit():
            return Cursor(int(position), int(offset))
    raise MarshallingError(znode, "its data is not a position and an offset, such as '7 0'; correct or delete it")


async def read_cursors(client: BaseClient, path: str) -> dict[str, Cursor]:
    """Return the cursors of the state machine at `path`, by the names of their consumers."""
    cursors = {}
    with suppress(NoNode):
        for name in await client.get_children(join(path, "consumers")):
            with suppress(NoNode):
                cursors[name] = await read_cursor(client, consumer_path(path, name))
    return cursors
