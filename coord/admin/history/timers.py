"""Collect the TTLs and delays of the znodes that a scan has read, or whose changes were read from the history."""

from contextlib import suppress
from typing import Final

from coord.admin.history.results import PastZnode
from coord.admin.queues import read_delayed_items
from coord_client import Client
from coord_client._operations.ttls import get_ttl
from coord_client._runtime.concurrency import for_each
from coord_client._session.request import ANSWER_OFFSET, Request
from coord_client._session.session import Session
from coord_protocol.errors import ApiError, Code, NoNode
from coord_protocol.extensions import TIMERS_VERSION
from coord_protocol.paths import join, split
from coord_protocol.queues import is_item_name
from coord_protocol.timers import Timers

TimerTable = dict[tuple[str, int], Timers]
"""Timers by the path and the `czxid` of their znode. A missing entry means that they are unknown."""

_SECOND_MS: Final = 1000


async def call_if_known(session: Session, request: Request) -> bytes | None:
    """Send a request of `coord_protocol.timers`, and return its reply's record; None if the server does not know it."""
    answer = session.handshake.answer
    if answer is None or answer.extensions < TIMERS_VERSION:
        return None
    try:
        return (await session.call(request)).frame[ANSWER_OFFSET:]
    except ApiError as error:
        if error.code != Code.UNIMPLEMENTED:
            raise
        return None  # after a reconnect, the request has reached a member that is not upgraded yet


async def complete_timers(client: Client, znodes: dict[str, PastZnode], timers: TimerTable) -> None:
    """Add the timers of the present `znodes` that an earlier release has sent without them. ZooKeeper shows none."""
    if not client.session.has_extensions:
        return
    missing = {path for path, znode in znodes.items() if (path, znode.stat.czxid) not in timers}

    due_times = {}
    for directory in {directory for directory, name in map(split, missing) if is_item_name(name)}:
        for item in await read_delayed_items(client, directory):
            path = join(directory, item.name)
            if path in missing:
                due_ms = znodes[path].stat.ctime + item.age_ms + item.delay_ms
                due_times[path] = due_ms + -due_ms % _SECOND_MS  # the sum varies by a millisecond

    async def read(path: str) -> None:
        with suppress(NoNode):
            response = await get_ttl(client.session, path, omits_data=True)
            timers[path, znodes[path].stat.czxid] = Timers(response.ttl_ms, due_times.get(path, 0))

    await for_each(missing, read)
