"""Reads the znodes that the screen needs: names of contenders, numbers of permits, fencing tokens and times.

Recipes do not change this data, so each znode is read once. The limits bound the load on the server.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Final

import trio

from coord.cli.tui.holdings import paths_to_read
from coord.cli.tui.model import Detail
from coord_client import Client
from coord_protocol.errors import CoordError, NoAuth
from coord_protocol.extensions import LeaseInfo

MAX_ZNODES_PER_SAMPLE: Final = 500  # further znodes are read with the following samples
CONCURRENT_READS: Final = 20
MAX_DATA_BYTES: Final = 1024  # longer data is not a name, and is not read


class DetailReader:
    """Reads and caches the `Detail` of each znode that the screen needs."""

    def __init__(self) -> None:
        self._known: dict[tuple[str, int], Detail | None] = {}
        """Details by path and id of the owner; None if the znode is deleted or its ACL forbids the read."""

    @property
    def details(self) -> dict[str, Detail]:
        return {path: detail for (path, _), detail in self._known.items() if detail is not None}

    async def update(self, client: Client, leases: Sequence[LeaseInfo], opened_znodes: Collection[str]) -> bool:
        """Read the missing details of znodes, beginning with `opened_znodes`, and drop the unused details.

        Returns whether more details are left for the next call. If the call is cancelled, the details that it has read
        so far are kept.
        """
        wanted = {znode: lease.lease_id for lease in leases for znode in lease.znodes if znode in opened_znodes}
        wanted |= paths_to_read(leases)
        self._known = {key: self._known[key] for key in wanted.items() if key in self._known}
        missing = [key for key in wanted.items() if key not in self._known]

        async def read(keys: Sequence[tuple[str, int]]) -> None:
            for path, owner in keys:
                with suppress(CoordError):  # the next sample tries again
                    self._known[path, owner] = await _read(client, path)

        async with trio.open_nursery() as nursery:
            for first in range(min(CONCURRENT_READS, len(missing))):
                nursery.start_soon(read, missing[first:MAX_ZNODES_PER_SAMPLE:CONCURRENT_READS])
        return len(missing) > MAX_ZNODES_PER_SAMPLE


async def _read(client: Client, path: str) -> Detail | None:
    stat, data = None, b""
    with suppress(NoAuth):
        stat = await client.exists(path)
        if stat is not None and 0 < stat.data_length <= MAX_DATA_BYTES:
            data, stat = await client.get(path)
    return None if stat is None else Detail(stat.czxid, stat.ctime, data[:MAX_DATA_BYTES], stat.data_length)
