"""The TTLs and delays of a copy.

A recreated znode gets its whole TTL again, because the remaining time would differ in each export. A delayed item is
due at the same time as its original. An existing znode for which the file has no TTL keeps its own, because a file
from ZooKeeper has no TTLs at all.
"""

from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime

from coord.admin.requests import commit_operations
from coord.admin.server_status import read_status
from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.common.znode_documents import to_epoch_ms
from coord.cli.export_import.document import Content
from coord.core.state.log.feature_levels import TIMERS_LEVEL
from coord_client import OPEN_ACL_UNSAFE, Client
from coord_protocol.errors import ApiError, BadArguments, Code, NoAuth, NodeExists
from coord_protocol.requests import MAX_ZNODE_TTL_MS, CreateMode, CreateTTLRequest, OpCode


async def drop_ended_delays(client: Client, desired: Mapping[str, Content]) -> dict[str, Content]:
    """Return the file's znodes without the delays that have ended. Raises `Failure` if a delay cannot be kept."""
    contents = dict(desired)
    delayed = [path for path, content in desired.items() if content.due_ms]
    if not delayed:
        return contents

    is_coord = client.session.has_extensions
    now_ms = await read_time(client) if is_coord else to_epoch_ms(datetime.now(UTC))
    for path in delayed:
        delay_ms = desired[path].due_ms - now_ms
        if delay_ms <= 0:
            contents[path] = desired[path]._replace(due_ms=0)
        elif not is_coord:
            problem = "is a delayed item, and ZooKeeper has no delays"
            raise Failure(f"{path}: {problem}; import the file into a coord cluster", ExitCode.NO)
        elif delay_ms > MAX_ZNODE_TTL_MS:
            raise Failure(f"{path}: is due too far in the future; correct `due` in the file", ExitCode.USAGE)
    return contents


async def read_time(client: Client) -> int:
    """Return the cluster's time in ms."""
    return (await read_status(client.session)).history.now_ms


async def require_delays(client: Client, path: str) -> None:
    """Raise `Failure` unless the cluster can set the delay of an item whose name is given, such as `path`."""
    if (await read_status(client.session)).feature_level.active < TIMERS_LEVEL:
        problem = f"its delay needs feature level {TIMERS_LEVEL}; start all members with this release"
        raise Failure(f"{path}: {problem}, or append the file's items with --live", ExitCode.NO)


async def require_ttls(client: Client, path: str) -> None:
    """Raise `Failure` if the server is a ZooKeeper without TTLs. `path` is a znode that needs one."""
    if client.session.has_extensions:
        return
    # ZooKeeper checks its setting before it notices that the znode exists.
    request = CreateTTLRequest("/zookeeper", b"", OPEN_ACL_UNSAFE, CreateMode.PERSISTENT_WITH_TTL, 1)
    try:
        with suppress(NodeExists, NoAuth, BadArguments):
            await commit_operations(client, [(OpCode.CREATE_TTL, request)], [path])
    except ApiError as error:
        if error.code != Code.UNIMPLEMENTED:
            raise
        remedy = "set its `extendedTypesEnabled`, or remove `ttl` from the file"
        raise Failure(f"{path}: has a TTL, and this ZooKeeper has none; {remedy}", ExitCode.NO) from None
