"""Read all znodes of a subtree, with a progress bar and with complete ACLs."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from coord.admin import Moment, PastZnode
from coord.admin.history.pages import HistoryReader
from coord.admin.history.point_in_time import read_znodes
from coord.admin.history.results import TimerTable
from coord.admin.history.scanning import OnStep, all_paths, scan
from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.common.progress import Tally
from coord.core.state.znodes.acl import ADMIN, permits
from coord_client import ACL, Client, Stat
from coord_protocol.errors import NoAuth, NoNode
from coord_protocol.timers import Timers

MAX_SCANS: Final = 5
"""Maximum number of scans on ZooKeeper, which has no history of changes, so that two scans in a row must agree."""


class StoredZnode(NamedTuple):
    """A znode in the cluster. `PastZnode` describes the first fields."""

    data: bytes | None
    stat: Stat
    acl: tuple[ACL, ...] | None

    timers: Timers | None
    """None if they are unknown: ZooKeeper does not show them, and the history lacks them below `TIMERS_LEVEL`."""


async def read_subtree(client: Client, root: str, tally: Tally, *, with_acls: bool) -> dict[str, StoredZnode]:
    """Return `root` and its descendants by path; nothing if `root` does not exist. Raises `NoAuth`.

    The result has all writes that were acknowledged before the call. It is not the state of one moment. The servers'
    own znodes in /zookeeper are left out, unless `root` is one of them.
    """
    await client.sync()
    on_step = await _start_progress(tally, client, root)
    timers: TimerTable = {}
    found = await scan(client, root, follows=all_paths, with_acls=with_acls, on_step=on_step, timers=timers)
    await _require_full_acls(client, found)
    return _add_timers(found, timers)


async def read_moment(
    client: Client, root: str, tally: Tally, *, with_acls: bool, at: Moment | None = None
) -> dict[str, StoredZnode]:
    """Like `read_subtree`, but the persistent znodes are the state of one moment: `at`, or else the present."""
    await client.sync()
    if at is None and not client.session.has_extensions:
        return await _read_until_unchanged(client, root, tally, with_acls=with_acls)
    on_step = await _start_progress(tally, client, root)
    timers: TimerTable = {}
    reader = HistoryReader(client, timers=timers)
    found = await read_znodes(reader, root, at, recursive=True, with_acls=with_acls, on_step=on_step)
    await _require_full_acls(client, found)
    return _add_timers(found, timers)


def _add_timers(znodes: Mapping[str, PastZnode], timers: TimerTable) -> dict[str, StoredZnode]:
    return {path: StoredZnode(*znode, timers.get((path, znode.stat.czxid))) for path, znode in znodes.items()}


async def _start_progress(tally: Tally, client: Client, root: str) -> OnStep:
    """Set the total of `tally`, and return the function by which a scan reports its progress."""
    with suppress(NoNode):
        descendant_count = await client.count_descendants(root)
        tally.update(0, 1 + descendant_count)

    async def on_step(count: int) -> None:
        tally.done = count

    return on_step


async def _read_until_unchanged(client: Client, root: str, tally: Tally, *, with_acls: bool) -> dict[str, StoredZnode]:
    """Scan until two consecutive scans agree on all persistent znodes. Raises `Failure` after `MAX_SCANS` scans."""

    def list_last_writes(znodes: Mapping[str, StoredZnode]) -> set[tuple[str, int]]:
        return {(path, znode.stat.mzxid) for path, znode in znodes.items() if not znode.stat.ephemeral_owner}

    previous: dict[str, StoredZnode] = {}
    for _ in range(MAX_SCANS):
        current = await read_subtree(client, root, tally, with_acls=with_acls)
        changed = list_last_writes(previous) ^ list_last_writes(current)
        if not changed:
            return current
        previous = current

    changed_path, _ = min(changed)
    message = f"{changed_path}: keeps changing, and ZooKeeper cannot show the state of one moment; stop its writers"
    raise Failure(message, ExitCode.NO)


async def _require_full_acls(client: Client, znodes: Mapping[str, PastZnode]) -> None:
    """Raise `NoAuth` if the server has hidden the hashes in an ACL."""
    # Servers replace all hashes by "x" for a client without the permission ADMIN. But a client can also store an "x".
    suspects = {path: znode.acl for path, znode in znodes.items() if znode.acl and _has_only_masked_hashes(znode.acl)}
    identities = tuple(await client.who_am_i()) if suspects else ()
    for path, acl in suspects.items():
        if not permits(acl, ADMIN, identities):
            raise NoAuth(path, "its ACL is shown in full only with the permission `a`; --no-acls leaves ACLs out")


def _has_only_masked_hashes(acl: Sequence[ACL]) -> bool:
    """Return whether the ACL has digest entries, and all of them have "x" in place of the hash."""
    hashes = set()
    for entry in acl:
        if entry.scheme == "digest":
            _user, _, password_hash = entry.id.partition(":")
            hashes.add(password_hash)
    return hashes == {"x"}
