"""The checks of `coord doctor` that read the tree: for open ACLs, and for a missing chroot."""

import shlex
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import trio

from coord.admin import Admin
from coord.cli.common.cluster import ClusterOptions
from coord.cli.common.exit_codes import AS_SUPERUSER
from coord.cli.common.unfiltered import read_unfiltered
from coord.cli.servers.doctor.findings import Finding, ok, unknown, warn
from coord.core.state.znodes.acl import open_entry
from coord.core.state.znodes.quotas import QUOTA_PATH
from coord.core.state.znodes.system import is_system_path
from coord.core.state.znodes.tree import CLOSED_ROOT
from coord.core.state.znodes.znode import APPS_PATH, ROOT, SYSTEM_ROOT
from coord_client import ACL, Client
from coord_client._profiles.values import format_acl
from coord_client._runtime.concurrency import for_each
from coord_protocol.errors import CoordError, ExtensionUnavailable, NoAuth, NoNode
from coord_protocol.paths import join
from coord_protocol.policies import POLICY_PATH

SURVEY_TIMEOUT: Final = 20.0  # seconds to read all ACLs
MAX_CHECKED_CHILDREN: Final = 1000  # at most this many children of the root have their ACLs read
MAX_NAMED: Final = 10  # at most this many paths are named in one finding


@dataclass(slots=True)
class AclScan:
    """Result of reading the ACLs."""

    open_entries: dict[str, ACL] = field(default_factory=dict)
    """For each open znode, by path: the ACL entry that lets all clients change it."""

    refused: set[str] = field(default_factory=set)
    """Paths whose ACL or children the client may not read."""

    skipped: int = 0
    """Number of the root's children that were not checked, because there are more than `MAX_CHECKED_CHILDREN`."""

    has_open_past: bool = False
    """Whether the root is closed, and the history reaches back to a time when the root was open."""

    @contextmanager
    def reading(self, path: str) -> Iterator[None]:
        """Note a refusal of the block's read, and ignore a znode that was deleted."""
        try:
            with suppress(NoNode):
                yield
        except NoAuth:
            self.refused.add(path)


async def check_acls(cluster: ClusterOptions, is_trial: bool) -> list[Finding]:
    """Read and evaluate the ACLs, using operator rights if they are needed and available.

    A trial setup (`SecurityStatus.is_trial`) gets no warning until its operator starts to close the root.
    """
    try:
        with trio.move_on_after(SURVEY_TIMEOUT):
            async with cluster.connect(connect_timeout=cluster.timeout) as client:
                scan = await read_unfiltered(client, _scan_acls, lambda scan: bool(scan.refused))
            is_fully_open = all(path in scan.open_entries for path in CLOSED_ROOT)
            if is_trial and is_fully_open:
                return [ok("ACLs", "the root is open, but only to this machine; `coord init` sets up a closed root")]
            return list(_evaluate(scan))
    except CoordError as error:
        return [unknown("ACLs", f"not checked: {error}")]
    return [unknown("ACLs", f"not checked: they could not be read in {SURVEY_TIMEOUT:g} s")]


async def check_chroot(cluster: ClusterOptions, chroot: str) -> list[Finding]:
    """Warn if the znode `chroot` does not exist. `cluster` has no chroot."""
    with suppress(CoordError), trio.move_on_after(SURVEY_TIMEOUT):  # `check_acls` reports these failures
        async with cluster.connect(connect_timeout=cluster.timeout) as client:
            if await client.exists(chroot) is None:
                command = f"coord history {shlex.quote(chroot)}"
                remedy = f"correct the path after the servers; without that path, `{command}` shows a deletion"
                return [warn("chroot", f"{chroot} does not exist", remedy)]
    return []


async def _scan_acls(client: Client) -> AclScan:
    scan = AclScan()
    await for_each([ROOT, SYSTEM_ROOT], partial(_read_acl, client, scan))
    await _scan_system_znodes(client, scan)
    if ROOT not in scan.open_entries:  # below an open root, open children are no additional risk
        await _scan_children_of_root(client, scan)
        scan.has_open_past = await _was_root_open(client)
    return scan


async def _scan_system_znodes(client: Client, scan: AclScan) -> None:
    """Read the ACLs of all policies and quotas, one level of the tree at a time."""
    level = [POLICY_PATH, QUOTA_PATH]
    while level:  # the servers limit the number and the depth of system znodes
        next_level: list[str] = []
        await for_each(level, partial(_read_acl, client, scan))
        await for_each(level, partial(_collect_children, client, scan, next_level))
        level = next_level


async def _scan_children_of_root(client: Client, scan: AclScan) -> None:
    children: list[str] = []
    await _collect_children(client, scan, children, ROOT)
    app_records: list[str] = []
    await _collect_children(client, scan, app_records, APPS_PATH)

    app_roots = {path.removeprefix(APPS_PATH) for path in app_records}  # no ACL can open an application's subtree
    candidates = sorted(set(children) - app_roots - {SYSTEM_ROOT})
    scan.skipped = max(0, len(candidates) - MAX_CHECKED_CHILDREN)
    await for_each(candidates[:MAX_CHECKED_CHILDREN], partial(_read_acl, client, scan))


async def _read_acl(client: Client, scan: AclScan, path: str) -> None:
    """Record in `scan` if the znode is open, or if its ACL cannot be read."""
    with scan.reading(path):
        acl, _ = await client.get_acl(path)
        if entry := open_entry(acl):
            scan.open_entries[path] = entry


async def _collect_children(client: Client, scan: AclScan, children: list[str], path: str) -> None:
    """Append the paths of the znode's children to `children`, or record in `scan` that they cannot be read."""
    with scan.reading(path):
        names = await client.get_children(path, in_pages=True)
        children.extend(join(path, name) for name in names)


async def _was_root_open(client: Client) -> bool:
    """Return whether the history shows a time when the root was open; False if the history cannot be read."""
    try:
        changes = await Admin(client).history.changes(ROOT, max_data_bytes=0)
    except ExtensionUnavailable, NoAuth:
        return False
    old_acls = [change.old.acl for change in changes.items if change.old and change.old.acl]
    return any(open_entry(acl) for acl in old_acls)


def _evaluate(scan: AclScan) -> Iterator[Finding]:
    open_system_paths = sorted(path for path in scan.open_entries if is_system_path(path))
    open_user_paths = [path for path in scan.open_entries if not is_system_path(path)]

    # A user without operator rights must close the root last: ADMIN on the root is needed to close the system znodes.
    for path in open_system_paths:
        abuse = "change its quota" if path.startswith(QUOTA_PATH) else "give it a policy that escapes its quota"
        risk = f"any client with ADMIN on a subtree can {abuse}"
        yield _advise_closing(path, scan.open_entries[path], risk, "world:anyone:")

    if ROOT in scan.open_entries:
        risk = "any client can store data outside of all quotas, or lock out the other clients"
        yield _advise_closing(ROOT, scan.open_entries[ROOT], risk, "world:anyone:r")
    elif open_user_paths:
        yield warn(
            "ACLs below /",
            f"the root is closed, but all clients can change {_format_paths(open_user_paths)}",
            "restrict them and their descendants with `coord acl set`, and give their creators a default ACL",
        )

    if scan.has_open_past:
        yield warn(
            "history",
            "it reaches back to when the root was open, and shows the deleted open znodes to all clients",
            "when all znodes are restricted, erase the history of all znodes: coord admin erase-history",
        )
    if scan.refused:
        refused = _format_paths(scan.refused)
        yield unknown("ACLs", f"not checked, because this client may not read them: {refused}", AS_SUPERUSER)
    if scan.skipped:
        yield unknown(
            "ACLs", f"not checked: {scan.skipped:,} children of the root after the first {MAX_CHECKED_CHILDREN:,}"
        )
    if not (scan.open_entries or scan.refused or scan.skipped):
        yield ok("ACLs", "the root and the system znodes are closed")


def _advise_closing(path: str, entry: ACL, risk: str, closed_acl: str) -> Finding:
    """Return a warning for an open znode, with the command that replaces its ACL by `closed_acl`."""
    message = f"{path} is open to all ({format_acl(entry)}): {risk}"
    command = f"coord acl set {shlex.quote(path)} {closed_acl}"  # quoted, because clients choose the paths
    remedy = f"leave changes to operators: {command}"
    if path == ROOT:
        return warn("ACL of /", message, f"set up a new cluster with `coord init`, or {remedy}")
    return warn("ACL of a system znode", message, remedy)


def _format_paths(paths: Collection[str]) -> str:
    """List the first `MAX_NAMED` paths, and count the rest."""
    text = ", ".join(sorted(paths)[:MAX_NAMED])
    if len(paths) > MAX_NAMED:
        text += f" and {len(paths) - MAX_NAMED:,} more"
    return text
