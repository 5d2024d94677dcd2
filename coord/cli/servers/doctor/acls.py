"""The checks of `coord doctor` that read the tree: for open ACLs, and for a missing chroot."""

import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import trio

from coord.admin import Admin
from coord.cli.common.acl_option import format_acl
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
from coord_client._runtime.concurrency import for_each
from coord_protocol.errors import CoordError, ExtensionUnavailable, NoAuth, NoNode
from coord_protocol.paths import join
from coord_protocol.policies import POLICY_PATH

SURVEY_TIMEOUT: Final = 20.0  # seconds to read all ACLs
MAX_CHECKED_CHILDREN: Final = 1000  # at most this many children of the root have their ACLs read
MAX_NAMED: Final = 10  # at most this many paths are named in one finding


@dataclass(slots=True)
class Survey:
    """Result of reading the ACLs."""

    open_entries: dict[str, ACL] = field(default_factory=dict)
    """For each open znode, by path: the ACL entry that lets all clients change it."""

    refused: set[str] = field(default_factory=set)
    """Paths whose ACL or children the client may not read."""

    skipped: int = 0
    """Number of the root's children that were not checked, because there are more than `MAX_CHECKED_CHILDREN`."""

    has_open_past: bool = False
    """Whether the root is closed, and the history reaches back to a time when the root was open."""


async def check_acls(cluster: ClusterOptions, is_trial: bool) -> list[Finding]:
    """Read and judge the ACLs, with operator rights if they are needed and this process has them. A trial
    (`SecurityStatus.is_trial`) gets no warning until its operator begins to close the root."""
    try:
        with trio.move_on_after(SURVEY_TIMEOUT):
            async with cluster.connect(connect_timeout=cluster.timeout) as client:
                survey = await read_unfiltered(client, _survey, lambda survey: bool(survey.refused))
            if is_trial and survey.open_entries.keys() >= CLOSED_ROOT.keys():
                return [ok("ACLs", "the root is open, but only to this machine; `coord init` sets up a closed root")]
            return list(_evaluate(survey))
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


async def _survey(client: Client) -> Survey:
    survey = Survey()

    async def read_acl(path: str) -> None:
        try:
            with suppress(NoNode):
                if entry := open_entry((await client.get_acl(path))[0]):
                    survey.open_entries[path] = entry
        except NoAuth:
            survey.refused.add(path)

    async def add_children(found: list[str], path: str) -> None:
        try:
            with suppress(NoNode):
                found.extend([join(path, name) for name in await client.get_children(path, in_pages=True)])
        except NoAuth:
            survey.refused.add(path)

    await for_each([ROOT, SYSTEM_ROOT], read_acl)
    level = [POLICY_PATH, QUOTA_PATH]
    while level:  # the servers limit the number and the depth of system znodes
        parents, level = level, []
        await for_each(parents, read_acl)
        await for_each(parents, partial(add_children, level))
    if ROOT not in survey.open_entries:  # below an open root, open children are no additional risk
        children: list[str] = []
        await add_children(children, ROOT)
        records: list[str] = []
        await add_children(records, APPS_PATH)  # no ACL opens the subtree of an application
        children = sorted(set(children) - {SYSTEM_ROOT, *(path.removeprefix(APPS_PATH) for path in records)})
        survey.skipped = len(children[MAX_CHECKED_CHILDREN:])
        await for_each(children[:MAX_CHECKED_CHILDREN], read_acl)
        with suppress(ExtensionUnavailable, NoAuth):
            changes = await Admin(client).history.changes(ROOT, max_data_bytes=0)
            survey.has_open_past = any(each.old and open_entry(each.old.acl or ()) for each in changes.items)
    return survey


def _evaluate(survey: Survey) -> Iterator[Finding]:
    # A user without operator rights must close the root last: ADMIN on the root is needed to close the system znodes.
    for path in sorted(filter(is_system_path, survey.open_entries)):
        what = "change its quota" if path.startswith(QUOTA_PATH) else "give it a policy that escapes its quota"
        yield _advise_closing(
            path, survey.open_entries[path], f"any client with ADMIN on a subtree can {what}", "world:anyone:"
        )
    if entry := survey.open_entries.get(ROOT):
        risk = "any client can store data outside of all quotas, or lock out the other clients"
        yield _advise_closing(ROOT, entry, risk, "world:anyone:r")
    elif children := [path for path in survey.open_entries if not is_system_path(path)]:
        yield warn(
            "ACLs below /",
            f"the root is closed, but all clients can change {_name_some(children)}",
            "restrict them and their descendants with `coord acl set`, and give their creators a default ACL",
        )
    if survey.has_open_past:
        yield warn(
            "history",
            "it reaches back to when the root was open, and shows the deleted open znodes to all clients",
            "when all znodes are restricted, erase the history of all znodes: coord admin erase-history",
        )
    if survey.refused:
        refused = _name_some(list(survey.refused))
        yield unknown("ACLs", f"not checked, because this client may not read them: {refused}", AS_SUPERUSER)
    if survey.skipped:
        yield unknown(
            "ACLs", f"not checked: {survey.skipped:,} children of the root after the first {MAX_CHECKED_CHILDREN:,}"
        )
    if not (survey.open_entries or survey.refused or survey.skipped):
        yield ok("ACLs", "the root and the system znodes are closed")


def _advise_closing(path: str, entry: ACL, risk: str, closed: str) -> Finding:
    """Return a warning for an open znode, with the command that replaces its ACL by `closed`."""
    advice = "set up a new cluster with `coord init`, or leave" if path == ROOT else "leave"
    return warn(
        "ACL of /" if path == ROOT else "ACL of a system znode",
        f"{path} is open to all ({format_acl(entry)}): {risk}",
        f"{advice} changes to operators: coord acl set {shlex.quote(path)} {closed}",  # quoted: clients choose paths
    )


def _name_some(paths: Sequence[str]) -> str:
    more = len(paths) - MAX_NAMED
    return ", ".join(sorted(paths)[:MAX_NAMED]) + (f" and {more:,} more" if more > 0 else "")
