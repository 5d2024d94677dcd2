"""Reads the names, fencing tokens and creation times of ephemeral znodes.

Recipes do not change this data, so each znode is read once. A session can also delete a znode and create it again
between two samples, so a few known znodes are checked in each update. The limits bound the load on the server.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final, NamedTuple

import trio

from coord.cli.tui.data.rows import ZnodeInfo
from coord_client import Client
from coord_protocol.errors import CoordError, NoAuth, NoNode
from coord_protocol.extensions.status import LeaseInfo
from coord_protocol.locks import parse_contender

MAX_ZNODES_PER_SAMPLE: Final = 500  # further znodes are read with the following samples
MAX_CHECKS_PER_SAMPLE: Final = 20
CONCURRENT_READS: Final = 100  # 10,000 znodes then take 200 round trips
MAX_DATA_BYTES: Final = 1024  # longer data is not a name, and is not read


class _Key(NamedTuple):
    """A znode with its owner. With another owner, the znode has been created again, or is a moved contender."""

    path: str
    lease_id: int


class ZnodeCache:
    """The `ZnodeInfo` of each ephemeral znode that exists."""

    def __init__(self) -> None:
        self._known: dict[_Key, ZnodeInfo | None] = {}
        """The least recently read znode comes first. None if it is deleted, or its ACL forbids the read."""

    @property
    def infos(self) -> dict[str, ZnodeInfo]:
        return {key.path: info for key, info in self._known.items() if info is not None}

    async def update(
        self,
        client: Client,
        leases: Sequence[LeaseInfo],
        urgent_znodes: Collection[str] = (),
        *,
        reads_all: bool = False,
    ) -> None:
        """Read new znodes, up to `MAX_ZNODES_PER_SAMPLE` unless `reads_all` is set, and forget deleted znodes.

        If the call is cancelled, the znodes that it has read so far are kept.
        """
        # Rank the new znodes: urgent ones first, then contenders, then by position in their session.
        present = set()
        priorities = {}
        for lease in leases:
            # A session lists its oldest znodes first, and a stuck lock is among them.
            for position, path in enumerate(lease.znodes):
                key = _Key(path, lease.lease_id)
                if key in self._known:
                    present.add(key)
                else:
                    priorities[key] = (path not in urgent_znodes, parse_contender(path) is None, position)
        self._known = {key: info for key, info in self._known.items() if key in present}
        missing = sorted(priorities, key=priorities.__getitem__)
        if not reads_all:
            del missing[MAX_ZNODES_PER_SAMPLE:]

        # The reader tasks share one iterator. It ends with a few known znodes, in case they were recreated.
        unread = iter([*missing, *islice(self._known, MAX_CHECKS_PER_SAMPLE)])

        async def read_unread() -> None:
            for key in unread:
                with suppress(CoordError):  # the next sample tries again
                    info = await _read_info(client, key.path, self._known.get(key))
                    self._known.pop(key, None)  # moves the key to the end
                    self._known[key] = info

        async with trio.open_nursery() as nursery:
            for _ in range(CONCURRENT_READS):
                nursery.start_soon(read_unread)


async def _read_info(client: Client, path: str, known: ZnodeInfo | None) -> ZnodeInfo | None:
    """Read a znode, or return `known` if it was not recreated. Return None if its `Stat` cannot be read."""
    stat = None
    data = b""
    with suppress(NoAuth, NoNode):
        stat = await client.exists(path)
        if stat is not None and known is not None and stat.czxid == known.token:
            return known
        if stat is not None and 0 < stat.data_length <= MAX_DATA_BYTES:
            data, stat = await client.get(path)
    if stat is None:
        return None
    return ZnodeInfo(stat.czxid, stat.ctime, data[:MAX_DATA_BYTES], stat.data_length, stat.version)
