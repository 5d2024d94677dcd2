"""`coord acl set --recursive`: replace a znode's ACL, and the copies that its descendants have inherited.

ACLs cannot change in a transaction, so the order of the steps makes an interrupted run repeatable:

1. Read the subtree, and refuse what could not be finished.
2. Change the descendants, parents first. Until step 3, the root's ACL still tells which ACL is the old one.
3. Change the root.
4. Repeat step 2, for the znodes that have inherited the old ACL meanwhile.

A written ACL makes an automatic parent permanent, so the path of a released lock is deleted instead, as the servers
would do at their next scan. Skipping it would leave the old ACL on a lock that is taken again before that scan.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Literal

import click

from coord.admin.idle_parents import delete_if_idle, may_be_automatic
from coord.admin.operators import as_operator
from coord.cli.common.exit_codes import ExitCode, Failure
from coord.cli.common.formatting import quantity
from coord.cli.common.progress import Tally
from coord.core.state.znodes.acl import ADMIN, READ, Acl, Identity, fix_up, permits, shown_to
from coord_client import ACL, Client, Stat
from coord_client._runtime.concurrency import for_each
from coord_protocol.acls import derive_child_acl
from coord_protocol.errors import BadArguments, BadVersion, NoAuth, NoNode
from coord_protocol.paths import join
from coord_protocol.printable import printable
from coord_protocol.requests import ANY_VERSION

Others = Literal["keep", "replace"]
Visit = Callable[[str, Acl, Stat], Awaitable[Stat]]  # gets a znode's path, ACL and Stat, and returns its latest Stat


@dataclass(slots=True)
class SubtreeAclChange:
    """One run of the command."""

    root: str
    acl: Acl
    version: int
    others: Others | None
    digests: tuple[Identity, ...]
    """The user's identities of the scheme `digest`, whose hashes no server reports."""

    tally: Tally = field(default_factory=Tally)
    changed: int = 0
    """Number of znodes whose ACL has been replaced."""

    _inherited: list[set[ACL]] = field(default_factory=list)
    """The ACLs that the root passes on before and after the change."""
    _root_stat: Stat | None = None
    """The root's new `Stat`; None until step 3 is done."""

    async def run(self, client: Client) -> Stat:
        """Make the change, and return the root's new `Stat`."""
        self.acl = fix_up(self.acl, await self._read_identities(client)) or self.acl  # replaces the scheme `auth`
        # An operator continues to the end. The refused user may get ACLs with hidden hashes, which match no other ACL.
        return await as_operator(client, self._finish)

    async def _finish(self, client: Client) -> Stat:
        if self._root_stat is None:
            self.tally.update(0, 0)
            for level in await self._survey(client):
                await for_each(level, partial(delete_if_idle, client))
            self.tally.update(0, 2 * self.tally.done)
            await self._change_descendants(client, is_last_pass=False)
            self._root_stat = await client.set_acl(self.root, self.acl, self.version)
            self.changed += 1
        await self._change_descendants(client, is_last_pass=True)
        return self._root_stat

    async def _read_identities(self, client: Client) -> tuple[Identity, ...]:
        return (*(identity for identity in await client.who_am_i() if identity[0] != "digest"), *self.digests)

    async def _survey(self, client: Client) -> list[list[str]]:
        """Return the paths that may be automatic parents, by their depth, the deepest first."""
        old_acl, stat = await client.get_acl(self.root)
        if self.version not in (ANY_VERSION, stat.aversion):
            raise BadVersion(self.root)

        identities = await self._read_identities(client)
        for acl, name in (tuple(old_acl), "present"), (self.acl, "new"):
            if not (permits(acl, READ, identities) and permits(acl, ADMIN, identities)):
                raise NoAuth(self.root, f"--recursive needs the permissions r and a in the {name} ACL")

        parents: dict[int, list[str]] = {}

        async def require_admin(path: str, acl: Acl, stat: Stat) -> Stat:
            if not permits(acl, ADMIN, identities):
                raise NoAuth(path)
            if may_be_automatic(stat):
                parents.setdefault(path.count("/"), []).append(path)
            return stat

        self._inherited = [set(derive_child_acl(acl)) for acl in (old_acl, self.acl)]
        kept = await self._walk(client, require_admin)
        if kept and self.others is None:
            click.echo("\n".join(map(printable, sorted(kept))), err=True)
            problem = f"found {quantity(len(kept), 'znode')}, listed above, with an ACL not inherited from {self.root}"
            raise Failure(f"{problem}, and changed nothing; give --others keep or --others replace", ExitCode.NO)
        return [parents[depth] for depth in sorted(parents, reverse=True)]

    async def _change_descendants(self, client: Client, *, is_last_pass: bool) -> None:
        new_acl = derive_child_acl(self.acl)

        async def change(path: str, acl: Acl, stat: Stat) -> Stat:
            if set(acl) != set(new_acl):
                if may_be_automatic(stat) and not stat.num_children:  # a lock that was released after step 1
                    await delete_if_idle(client, path)  # `set_acl` then raises `NoNode`, which `_walk` expects
                try:
                    stat = await client.set_acl(path, new_acl, stat.aversion)
                    self.changed += 1
                except BadVersion, BadArguments:  # a concurrent change, or a CRDT znode that is not merged yet
                    if is_last_pass:
                        raise
            return stat

        await self._walk(client, change)

    async def _walk(self, client: Client, visit: Visit) -> list[str]:
        """Visit the descendants that are to have the new ACL, each before its children are listed. Return the rest."""
        kept: list[str] = []
        below: list[tuple[str, set[ACL] | None]] = []  # paths, each with the ACL that its parent passes on if kept

        async def list_children(path: str, from_kept: set[ACL] | None) -> None:
            names = await client.get_children(path, in_pages=True)
            below.extend((join(path, name), from_kept) for name in names)

        async def step(znode: tuple[str, set[ACL] | None]) -> None:
            path, from_kept = znode
            self.tally.done += 1
            is_kept = self.others != "replace"  # also if its ACL cannot be read: both inherited ACLs can
            try:
                acl, stat = await client.get_acl(path)
                is_heir = from_kept in (set(acl), set(shown_to(tuple(acl), ())))  # the parent's hashes may be hidden
                is_kept = is_kept and (is_heir or set(acl) not in self._inherited)
                if not is_kept:
                    stat = await visit(path, tuple(acl), stat)
                if stat.num_children:
                    await list_children(path, set(derive_child_acl(acl)) if is_kept else None)
            except NoNode:
                return
            except NoAuth:
                if not is_kept:
                    raise
            if is_kept:
                kept.append(path)

        await list_children(self.root, None)
        while below:
            level, below = below, []
            await for_each(level, step)
        return kept
