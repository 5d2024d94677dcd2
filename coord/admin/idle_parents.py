"""The automatic parents that recipes leave behind, such as the path of a released lock."""

from contextlib import suppress

from coord_client import Client, Stat
from coord_client._operations.ttls import get_ttl
from coord_protocol.errors import ApiError
from coord_protocol.requests import OpCode


def may_be_automatic(stat: Stat) -> bool:
    return stat.cversion != 0 and not stat.aversion and not stat.data_length


async def delete_if_idle(client: Client, path: str) -> None:
    """Delete an automatic parent that has expired. Only coord's servers can tell it from an empty persistent znode."""
    if client.session.has_extensions:
        with suppress(ApiError):  # it is in use again, or the user lacks the permission d
            life = await get_ttl(client.session, path, omits_data=True, opcode=OpCode.GET_TTL2)
            if life.remaining_ms == life.ttl_ms == 0:
                await client.delete(path, version=0)
